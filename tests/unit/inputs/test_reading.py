import math
from typing import Annotated

import msgspec
import pytest

from drillyard.inputs.documents import parse_json, parse_toml, replace_surrogates
from drillyard.inputs.files import UnreadableInput, read_lines, read_text
from drillyard.inputs.limits import MAX_DEPTH, MAX_FILE_BYTES, BadInput, InputTooLarge
from drillyard.inputs.records import convert

TEXT = "# Größe\na = 1\n"


@pytest.fixture
def saved(tmp_path):
    def save(data):
        (tmp_path / "file").write_bytes(data)
        return tmp_path / "file"

    return save


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_byte_order_marks_and_line_endings_are_normalised(saved, encoding, end):
    path = saved(f"\ufeff{TEXT}".replace("\n", end).encode(encoding))
    assert read_text(path) == TEXT
    assert read_lines(path) == ["# Größe", "a = 1"]


def test_latin_1_requires_opt_in(saved):
    path = saved(f"\n{TEXT}".encode("latin-1"))
    assert read_text(path, or_latin_1=True) == f"\n{TEXT}"
    with pytest.raises(BadInput, match="line 2 is not UTF-8; save the file as UTF-8"):
        read_text(path)


def test_size_limit_is_exact(saved):
    assert len(read_text(saved(b"#" * MAX_FILE_BYTES))) == MAX_FILE_BYTES
    with pytest.raises(InputTooLarge, match="larger than the limit of 1 MiB"):
        read_text(saved(b"#" * (MAX_FILE_BYTES + 1)))


def test_binary_or_unreadable_file_is_rejected(saved, tmp_path):
    with pytest.raises(BadInput, match="not a text file"):
        read_text(saved(b"a\0b"))
    for path in (tmp_path, tmp_path / "none", "a\0b"):
        with pytest.raises(UnreadableInput):
            read_text(path)


def test_read_lines_handles_unicode_separators_and_truncation(saved):
    assert read_lines(saved("a\u2028b\nö".encode()[:-1] + b"\0\0")) == ["a\u2028b", "\ufffd"]


@pytest.mark.parametrize("depth", [MAX_DEPTH + 1, 100_000])
@pytest.mark.parametrize(
    ("parse", "nested"),
    [
        (parse_json, lambda depth: "[" * depth + "]" * depth),
        (parse_toml, lambda depth: "a = " + "[" * (depth - 1) + "]" * (depth - 1)),
        (parse_toml, lambda depth: ".".join("a" * depth) + " = 1"),
        (parse_toml, lambda depth: "[" + " . ".join(['"a,"'] * (depth - 1)) + "]"),
    ],
)
def test_depth_limit_is_exact(parse, nested, depth):
    assert parse(nested(MAX_DEPTH), "it")
    with pytest.raises(BadInput, match="deeper than the limit of 64"):
        parse(nested(depth), "it")


def test_dots_in_strings_and_comments_do_not_count_as_nesting():
    dots = "." * 100
    text = f"# it's {dots}\na = '{dots}'\nb = \"\\\"{dots}\"\nc = '''\n'{dots}'''\nd = \"\"\"\n{dots}\"\"\"\n"
    assert parse_toml(text, "it") == {"a": dots, "b": f'"{dots}', "c": f"'{dots}", "d": dots}


@pytest.mark.parametrize("number", ["1e400", "-1e400", "9" * 400], ids=lambda number: number[:6])
def test_float_overflow_error_gives_location(number):
    for parse, text in ((parse_toml, f"a.b = [1, {number}]"), (parse_json, f'{{"a": {{"b": [1, {number}]}}}}')):
        with pytest.raises(BadInput, match=r"f: a\.b\[1\] is not a finite number"):
            parse(text, "f", endless=True)


@pytest.mark.parametrize(("parse", "text"), [(parse_toml, "a = inf"), (parse_json, '{"a": Infinity}')])
def test_infinity_is_read_only_where_it_is_allowed(parse, text):
    assert parse(text, "f", endless=True) == {"a": math.inf}
    with pytest.raises(BadInput):
        parse(text, "f")


@pytest.mark.parametrize("text", ["", "{", "NaN", "9" * 5000, b"\xff{"], ids=lambda text: repr(text[:5]))
def test_invalid_json_is_rejected(text):
    with pytest.raises(BadInput, match=r"^the body"):
        parse_json(text, "the body")


def test_half_a_surrogate_pair_is_replaced_and_a_whole_one_is_kept():
    assert parse_json(r'{"\udc00": ["\ud83d\ude00 \ud83d"]}', "it") == {"\ufffd": ["😀 \ufffd"]}
    assert replace_surrogates("Gr\udcf6\ud83dx") == "Gr\ufffd\ufffdx"


class Part(msgspec.Struct, forbid_unknown_fields=True):
    count: Annotated[int, msgspec.Meta(ge=1)]


class Whole(msgspec.Struct, forbid_unknown_fields=True):
    parts: list[Part] | None = None


@pytest.mark.parametrize(
    ("tree", "problem"),
    [
        ([], "it must be a table"),
        ({"x": 1}, "there is no field x; choose from: parts"),
        ({"parts": 1}, "parts must be a list"),
        ({"parts": [{}]}, "parts[0].count is missing"),
        ({"parts": [{"cuont": 1}]}, "there is no field parts[0].cuont; did you mean count?"),
        ({"parts": [{"count": "1"}]}, "parts[0].count must be a whole number"),
        ({"parts": [{"count": 0}]}, "parts[0].count must be a whole number >= 1"),
    ],
)
def test_validation_error_identifies_field(tree, problem):
    with pytest.raises(BadInput) as refused:
        convert(tree, Whole, "f")
    assert str(refused.value) == f"f: {problem}"
