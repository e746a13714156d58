"""Tests for finding line numbers in TOML."""

import tomllib

import pytest

from drillyard.inputs.toml_lines import TomlLines

# Every integer is the number of its own line.
DOCUMENT = """a = 1  # b = "
text = '''
[not.a.table] # "
'''
"b.\\u0063" . 'd' = 5
list = [ 6, 1.5, 1979-05-27 07:32:00, "]\\"#", # ,
  { x.y = 7, z = [[],
    8] }, {},
]
[[phases]]
[[phases.faults]]
"" = 12
[[ phases ]]
[[phases.faults]]
[[phases.faults]]
1.2 = 16
[phases.faults.truth]
a = 18"""


def integers(value, path=()):
    if isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from integers(item, (*path, key))
    elif isinstance(value, int):
        yield path, value


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_every_value_has_its_line(newline):
    lines, expected = TomlLines(DOCUMENT.replace("\n", newline)), dict(integers(tomllib.loads(DOCUMENT)))
    assert len(expected) == 8
    assert {path: lines.line_of(path) for path in expected} == expected


def test_a_missing_key_has_the_line_of_its_table():
    assert TomlLines(DOCUMENT).line_of(("phases", 1, "absent")) == 13
    assert TomlLines("").line_of(("absent",)) == 1
