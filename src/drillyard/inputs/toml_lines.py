"""Find the line numbers of a TOML document's keys and list items, which `tomllib` does not report."""

from __future__ import annotations

import re
import tomllib
from collections import deque
from collections.abc import Iterator

from drillyard.inputs.documents import TOML_STRING_OR_COMMENT, KeyPath

_TOKEN = re.compile(
    rf"""{TOML_STRING_OR_COMMENT.pattern}|[\[\]{{}},=.\n]|[^\s\[\]{{}},=.#"']+""", TOML_STRING_OR_COMMENT.flags
)


class TomlLines:
    """An index of line numbers. The text must be valid TOML."""

    def __init__(self, text: str) -> None:
        self._tokens = deque(_tokenise(text.lstrip("\ufeff") + "\n"))
        self._lines: dict[KeyPath, int] = {(): 1}
        self._last_index: dict[KeyPath, int] = {}  # for each [[array of tables]]
        table: KeyPath = ()
        while self._tokens:
            if self._accept("["):
                table = self._read_header()
            elif not self._accept("\n"):
                self._read_pair(table)

    def line_of(self, path: KeyPath) -> int:
        """Return the line on which a value starts or, if it is missing, the line of the enclosing table."""
        while path not in self._lines:
            path = path[:-1]
        return self._lines[path]

    def _accept(self, *tokens: str) -> bool:
        """Consume the next token if it is one of `tokens`."""
        return self._tokens[0][0] in tokens and bool(self._tokens.popleft())

    def _read_header(self) -> KeyPath:
        is_array, path = self._accept("["), self._read_key(())
        if is_array:
            self._last_index[path] = self._last_index.get(path, -1) + 1
            path = (*path, self._last_index[path])
            self._accept("]")
        _, self._lines[path] = self._tokens.popleft()
        return path

    def _read_key(self, path: KeyPath) -> KeyPath:
        while True:
            name, line = self._tokens.popleft()
            path = (*path, tomllib.loads(f"key = {name}")["key"] if name[0] in "\"'" else name)
            self._lines.setdefault(path, line)
            if not self._accept("."):
                return path
            if path in self._last_index:
                path = (*path, self._last_index[path])

    def _read_pair(self, table: KeyPath) -> None:
        path = self._read_key(table)
        self._accept("=")
        self._read_value(path)

    def _read_value(self, path: KeyPath) -> None:
        first, self._lines[path] = self._tokens.popleft()
        if first == "[":
            index = 0
            while self._has_item_before("]"):
                self._read_value((*path, index))
                index += 1
        elif first == "{":
            while self._has_item_before("}"):
                self._read_pair(path)
        else:
            while self._tokens[0][0] not in (",", "]", "}", "\n"):  # the rest of a float or a date
                self._tokens.popleft()

    def _has_item_before(self, bracket: str) -> bool:
        while self._accept(",", "\n"):
            pass
        return not self._accept(bracket)


def _tokenise(text: str) -> Iterator[tuple[str, int]]:
    """Yield each token, except comments, with its line number."""
    line = 1
    for token in _TOKEN.findall(text):
        if not token.startswith("#"):
            yield token, line
        line += token.count("\n")
