"""Tests of `get`, `put` and `scan` on a running emulated cluster."""

from __future__ import annotations

from drillyard.cli import exit_codes
from tests.support.shell import Shell


def test_keys_from_the_command_line(drillyard: Shell) -> None:
    assert drillyard("up", "--topology", str(drillyard.topology(1, 1))).code == exit_codes.OK
    missing = drillyard("get", "k")
    assert (missing.code, missing.out) == (exit_codes.BAD_INPUT, "")
    assert "there is no key 'k'" in missing.err

    assert drillyard("put", "k", "größer").code == exit_codes.OK
    assert drillyard("put", "--hex", "6B00", "00FF").code == exit_codes.OK
    assert drillyard("get", "k").out == "größer\n"
    assert drillyard("scan").out == "k\tgrößer\nk\\x00\t\\x00\\xff\n"
    assert drillyard("scan", "--hex", "6B00", "6B01").out == "6B00\t00FF\n"
    cut = drillyard("scan", "--limit", "1", "--json").document
    assert [pair["key"] for pair in cut["pairs"]] == ["k"]
    assert cut["has_more"]
    binary = {"key": "k\0", "key_hex": "6B00", "value": None, "value_hex": "00FF"}
    assert drillyard("get", "--hex", "6b00", "--json").document["pairs"] == [binary]

    drillyard("stop", "tikv0")
    unserved = drillyard("get", "k", "--json").document
    assert (unserved["exit_code"], unserved["error"]["kind"]) == (exit_codes.NOT_READY, "not-ready")
    drillyard("down")
    assert "is down" in drillyard("put", "k", "v").err
