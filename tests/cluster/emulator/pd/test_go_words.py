"""Tests that invalid client input produces the same error messages as Go's decoders."""

from __future__ import annotations

import pytest

from drillyard.emulator.pd.routes.go_errors import InvalidJson, parse_json
from drillyard.emulator.placement.config_schema import json_kind


@pytest.mark.parametrize(
    ("body", "message", "offset"),
    [
        (b"", "unexpected end of JSON input", 0),
        (b"{", "unexpected end of JSON input", 1),
        (b'{"a"', "unexpected end of JSON input", 4),
        (b'"abc', "unexpected end of JSON input", 4),
        (b"bad", "invalid character 'b' looking for beginning of value", 1),
        (b"not json", "invalid character 'o' in literal null (expecting 'u')", 2),
        (b"[trux]", "invalid character 'x' in literal true (expecting 'e')", 5),
        (b"tru", "unexpected end of JSON input", 3),
        (b"{a: 1}", "invalid character 'a' looking for beginning of object key string", 2),
        (b'{"a" 1}', "invalid character '1' after object key", 6),
        (b'{"a": 1 2}', "invalid character '2' after object key:value pair", 9),
        (b"{} x", "invalid character 'x' after top-level value", 4),
        (b"'a'", r"invalid character '\'' looking for beginning of value", 1),
        (b"[NaN]", "invalid character 'N' looking for beginning of value", 2),
        ('{"é" 1}'.encode(), "invalid character '1' after object key", 7),
    ],
)
def test_json(body: bytes, message: str, offset: int) -> None:
    with pytest.raises(InvalidJson) as caught:
        parse_json(body)
    assert (caught.value.mistake.message, caught.value.mistake.offset) == (message, offset)


def test_invalid_text_is_sanitised() -> None:
    assert parse_json(b'["\xff"]') == ["\ufffd"]
    with pytest.raises(InvalidJson):
        parse_json('"x"'.encode("utf-16"))


def test_kinds() -> None:
    values: list[object] = [1, 1.5, True, "x", [], {}]
    assert [json_kind(value) for value in values] == ["number", "number", "bool", "string", "array", "object"]
