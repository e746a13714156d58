"""Redact passwords, tokens and keys in logs, configuration files and command lines.

A value is replaced with `[redacted]` in two cases:

- Its name ends in a sensitive word, as in `password`, `api-key` or `AUTH_TOKEN`. Names such as `max-token-count` and
  `password-file` do not match. The name itself is kept.
- It has a recognisable format, such as a PEM private key, a password in a URL or a bearer token.

When in doubt, a value is redacted. Harmless values that help with diagnosis are kept: booleans, token counts and
references such as `${PASSWORD}`. User data stored in TiKV is not redacted, because it cannot be recognised and
because readers need to see region keys.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

REDACTION_MARK = "[redacted]"

_KEYS = r"(?:api|access|secret|private|account|shared|signing|encryption)[_.\- ]?key(?:[_.-]?id)?"
_HEADERS = r"authorization|cookie"
_NAMES = rf"password|passwd|passphrase|[_.-]pwd|secret|token|credential|{_KEYS}|{_HEADERS}"
# Matches a sensitive word at the end of a name. Matching only the end is faster, and a suffix such as `-count`,
# `_file` or `.ttl` means that the value is not the secret itself.
_SENSITIVE_NAME = re.compile(rf"(?P<word>{_NAMES})(?P<many>s?)\d*(?![.-]*\w)", re.IGNORECASE)
_PREFILTER_WORDS = ("passw", "passphrase", "pwd", "secret", "token", "credential", "key", "authorization", "cookie")

_PUBLIC = re.compile(r"-{0,2}initial[_-]?cluster[_-]?token", re.IGNORECASE)  # etcd's cluster name, not a secret
_NAME_BEFORE = re.compile(r"[\w.-]*\Z")
_LONGEST_NAME = 80
_ASSIGNMENT = re.compile(r"[ \t]*(?:=>|:=|[:=])[ \t]*")
_NEXT_ARGUMENT = re.compile(r"[ \t]+(?!\\)|[ \t]*\\\n\s*|\s*,\s*(?=\\*[\"'])|\s*\n\s*-\s+")
_STRING_PREFIX = re.compile(r"(?:\w+\(|b)(?=\\*[\"'])")  # Some("…"), b'…'
_QUOTE = re.compile(r"\\*[\"']")
_UNQUOTED_VALUE = re.compile(r"[^\s,;&\"'\\\])}<>]+")
_HEADER = re.compile(r"[^\r\n\"'\]\\]+")
_LINE_REST = re.compile(r"[^\r\n]*")
_LIST = re.compile(r"\[([^\[\]{}]{0,4096})\]")
_LINE_START = re.compile(r"(?:^|\n)[ \t]*(?:export |-[ \t]+)?\Z")
_LONGEST_VALUE = 64 << 10

_HARMLESS_VALUE = re.compile(
    r"|true|false|null|none|nil|\[redacted\]|[*.•]+|x{3,}"  # empty, boolean, null or already masked
    r"|\$\{?\w+\}?|\{\{.*\}\}|%\w+%|<[\w -]+>"  # a variable reference or placeholder
    r"|[\w./~-]+\.(?:pem|key|crt|cert|p12|pfx|jks)",  # a file name
    re.IGNORECASE,
)
_NUMBER = re.compile(r"-?\d+(?:\.\d+)?")
_PROSE = re.compile(r"[A-Za-z]{1,15}")  # an ordinary word, as in "invalid token: expected a name"

_SECRET_FORMATS = (  # (substring, pattern); the pattern is tried only if the lower-cased text contains the substring
    ("-----begin", r"-----BEGIN [A-Z ]*PRIVATE KEY-----(?P<v>(?s:.*?))(?:-----END |(?![\w+/=\s\\:,-]))"),
    ("://", r"://[^\s/:@\"'<>\\]*:(?P<v>[^\s/?#\"'<>\\]+)@"),
    ("@tcp(", r"\b[\w.-]{1,64}:(?P<v>[^\s:@/\"']+)@tcp\("),
    ("bearer", r"(?i:bearer)\s+(?P<v>[\w+/=.~-]{12,})"),
    ("eyj", r"\b(?P<v>eyJ[\w-]{8,}\.[\w-]{8,}\.[\w-]*)"),
    ("akia", r"\b(?P<v>AKIA[A-Z0-9]{16})\b"),
    ("asia", r"\b(?P<v>ASIA[A-Z0-9]{16})\b"),
)
_SECRET_PATTERNS = tuple((needs, re.compile(pattern)) for needs, pattern in _SECRET_FORMATS)
_PEM_END = re.compile(r"-----END [A-Z ]*PRIVATE KEY-----")
_PEM_BODY_REVERSED = re.compile(r"(?:[A-Za-z0-9+/=\r\n]|n\\)*")


@dataclass(frozen=True, slots=True)
class RedactionResult:
    """The redacted text and the number of secrets removed."""

    text: str
    count: int


@dataclass(frozen=True, slots=True)
class _Span:
    begin: int
    end: int
    instead: str = REDACTION_MARK


def redact(text: str) -> RedactionResult:
    """Replace every secret with `[redacted]`. Values that are already redacted are not counted again."""
    lowered = text.lower()
    spans = [*_find_secrets_by_format(text, lowered), *_find_truncated_keys(text)]
    if any(word in lowered for word in _PREFILTER_WORDS):
        spans += _find_secrets_by_name(text)
    parts, at, count = [], 0, 0
    for span in sorted(spans, key=lambda span: (span.begin, -span.end)):
        if span.begin < at:  # merge overlapping matches
            at = max(at, span.end)
            continue
        parts += [text[at : span.begin], span.instead]
        at, count = span.end, count + 1
    return RedactionResult("".join([*parts, text[at:]]), count)


def _find_secrets_by_format(text: str, lowered: str) -> Iterator[_Span]:
    for needs, shape in _SECRET_PATTERNS:
        if needs in lowered:
            for found in shape.finditer(text):
                if not _HARMLESS_VALUE.fullmatch(found["v"].strip()):
                    yield _Span(*found.span("v"))


def _find_truncated_keys(text: str) -> Iterator[_Span]:
    """Find private keys whose BEGIN line was truncated, by scanning backwards from the END line."""
    for end in _PEM_END.finditer(text):
        before = text[max(0, end.start() - _LONGEST_VALUE) : end.start()]
        body = _PEM_BODY_REVERSED.match(before[::-1])
        if body is not None and body[0].strip():
            yield _Span(end.start() - len(body[0].rstrip()), end.start())


def _find_secrets_by_name(text: str) -> Iterator[_Span]:
    for found in _SENSITIVE_NAME.finditer(text):
        before = _NAME_BEFORE.search(text, max(0, found.start() - _LONGEST_NAME), found.start())
        if before is not None and _PUBLIC.fullmatch(text, before.start(), found.end()):
            continue
        name = _SensitiveName.from_match(text, before.start() if before else found.start(), found)
        span = _find_value(text, name)
        if span is not None and not _is_harmless(name, text[span.begin : span.end]):
            yield span


@dataclass(frozen=True, slots=True)
class _SensitiveName:
    """An occurrence of a sensitive name in the text, with its position and quoting."""

    begin: int
    end: int  # after the closing quote, if any
    word: str
    quote: str = ""  # the opening quote directly before the name
    is_closed: bool = False  # the quote closes directly after the name: `"name": …`, not `"name=…"`
    is_flag: bool = False

    @classmethod
    def from_match(cls, text: str, begin: int, found: re.Match[str]) -> _SensitiveName:
        end = found.end()
        quote = ""
        if begin and text[begin - 1] in "\"'":
            first = begin - 1
            while first and text[first - 1] == "\\":
                first -= 1
            quote = text[first:begin]
        is_closed = bool(quote) and text.startswith(quote, end)
        word = found["word"].lower()
        if is_closed:
            end += len(quote)
        return cls(begin, end, word, quote, is_closed, text.startswith("-", begin))

    @property
    def is_header(self) -> bool:
        return self.word in _HEADERS.split("|")

    @property
    def is_ambiguous(self) -> bool:
        """True if the name also has harmless meanings.

        A number or an ordinary word that follows such a name is not treated as a secret.
        """
        return self.word in ("token", "credential", "cookie")


def _find_value(text: str, name: _SensitiveName) -> _Span | None:
    """Return the span of the value assigned to `name`, excluding quotes, or None if there is nothing to redact."""
    sign = _ASSIGNMENT.match(text, name.end)
    if sign is None:
        following = _NEXT_ARGUMENT.match(text, name.end) if name.is_flag else None
        if following is None or text.startswith(("-", REDACTION_MARK), following.end()):
            return None
        return _find_quoted_value(text, following.end()) or _match_span(_UNQUOTED_VALUE.match(text, following.end()))
    at = sign.end()
    if text.startswith(REDACTION_MARK, at):
        return None
    if name.quote and not name.is_closed:  # "NAME=a value with spaces"
        return _span_to_closing_quote(text, at, name.quote)
    wrapped = _STRING_PREFIX.match(text, at)
    at = wrapped.end() if wrapped is not None else at
    quoted = _find_quoted_value(text, at)
    if quoted is not None:
        return quoted
    listed = _LIST.match(text, at)
    if listed is not None:
        quote = _QUOTE.search(listed[1])
        return _Span(*listed.span(1), f"{quote[0]}{REDACTION_MARK}{quote[0]}" if quote else REDACTION_MARK)
    if text.startswith(("{", "["), at):
        return None  # the entries of a nested structure are checked by their own names
    if name.is_header:
        return _match_span(_HEADER.match(text, at))
    if name.is_closed:
        bare = _match_span(_UNQUOTED_VALUE.match(text, at))
        return None if bare is None else _Span(bare.begin, bare.end, f"{name.quote}{REDACTION_MARK}{name.quote}")
    if not name.is_flag and _LINE_START.search(text, max(0, name.begin - _LONGEST_NAME), name.begin):
        return _match_span(_LINE_REST.match(text, at))
    bare = _match_span(_UNQUOTED_VALUE.match(text, at))
    if bare is not None and name.is_ambiguous and ":" in sign[0] and _PROSE.fullmatch(text, bare.begin, bare.end):
        return None
    return bare


def _find_quoted_value(text: str, at: int) -> _Span | None:
    for fence in ('"""', "'''"):
        if text.startswith(fence, at):
            return _span_to_closing_quote(text, at + 3, fence)
    quote = _QUOTE.match(text, at)
    return _span_to_closing_quote(text, quote.end(), quote[0]) if quote is not None else None


def _span_to_closing_quote(text: str, begin: int, quote: str) -> _Span:
    """Return the span from `begin` to the next unescaped `quote`, or to the end of the line if there is none."""
    at = begin
    while True:
        at = text.find(quote, at, begin + _LONGEST_VALUE)
        if at < 0:
            line = _LINE_REST.match(text, begin)
            return _Span(begin, line.end() if line is not None else begin)
        escapes = 0
        while at - escapes > begin and text[at - escapes - 1] == "\\":
            escapes += 1
        if escapes % 2 == 0:
            return _Span(begin, at)
        at += 1


def _match_span(found: re.Match[str] | None) -> _Span | None:
    return None if found is None else _Span(*found.span())


def _is_harmless(name: _SensitiveName, value: str) -> bool:
    value = value.strip()
    if _HARMLESS_VALUE.fullmatch(value.strip("\"'")):
        return True
    return name.is_ambiguous and _NUMBER.fullmatch(value) is not None
