"""Test flag parsing: the accepted forms and the error messages."""

from __future__ import annotations

from typing import Any

import pytest

from drillyard.emulator.host import flags
from drillyard.emulator.host.flags import BadFlag, ConfigKey, Flag

FLAGS = [
    Flag("name", "default", flags.parse_string),
    Flag("addr", ("127.0.0.1", 20160), flags.parse_address, "where it listens"),
    Flag("log-level", "info", flags.one_of("debug", "info", "warn", "error", "fatal"), short="L"),
    Flag("version", False, None, "print the version and exit", short="V"),
]
KEYS = [
    ConfigKey("lease", 3, flags.positive(flags.parse_int)),
    ConfigKey("raftstore.raft-base-tick-interval", 1.0, flags.positive(flags.parse_duration)),
    ConfigKey("storage.reserve-space", 0, flags.parse_size),
    ConfigKey("schedule.enable", True, flags.parse_bool),
]


@pytest.mark.parametrize(
    ("arguments", "changed"),
    [
        ([], {}),
        (["--name=pd0"], {"name": "pd0"}),
        (["--name", "pd0"], {"name": "pd0"}),
        (["-name=pd0"], {"name": "pd0"}),
        (["--name="], {"name": ""}),
        (["--name=a=b"], {"name": "a=b"}),
        (["--name=a", "--name=b"], {"name": "b"}),
        (["-L", "WARN"], {"log-level": "warn"}),
        (["-L=debug", "-V"], {"log-level": "debug", "version": True}),
        (["--version=false"], {}),
        (["--addr=[::1]:1"], {"addr": ("::1", 1)}),
    ],
)
def test_valid_flags(arguments: list[str], changed: dict[str, Any]) -> None:
    defaults = {"name": "default", "addr": ("127.0.0.1", 20160), "log-level": "info", "version": False}
    assert flags.parse_flags(FLAGS, arguments) == {**defaults, **changed}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--nam=x"], "unknown flag --nam; did you mean --name?"),
        (["--zzz"], "unknown flag --zzz; valid flags are --addr, --log-level, --name, --version, -L, -V"),
        (["pd0"], "unknown argument pd0; valid flags are --addr, --log-level, --name, --version, -L, -V"),
        (["--name"], "--name has no value; write --name=VALUE"),
        (["-L", "loud"], "-L: 'loud' is invalid; expected one of debug, info, warn, error, fatal"),
        (["--addr=20160"], "--addr: '20160' is invalid; expected host:port, with a port up to 65535"),
        (
            ["--addr=x:70000"],
            "--addr: 'x:70000' is invalid; expected host:port, with a port up to 65535",
        ),
        (["--version=yes"], "--version: 'yes' is invalid; expected true or false"),
    ],
)
def test_flags_that_are_refused(arguments: list[str], message: str) -> None:
    with pytest.raises(BadFlag) as refused:
        flags.parse_flags(FLAGS, arguments)
    assert str(refused.value) == message


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("100ms", 0.1), ("1s", 1), ("1h30m", 5400), ("2d", 172_800), ("1.5s", 1.5), ("10us", 1e-5), ("1m 5s", 65)],
)
def test_durations(text: str, seconds: float) -> None:
    assert flags.parse_duration(text) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "s", "1", "1x", "-1s", "1s2", "ms1"])
def test_bad_durations(text: str) -> None:
    with pytest.raises(ValueError, match="expected a duration such as"):
        flags.parse_duration(text)


@pytest.mark.parametrize(
    ("text", "count"),
    [("0", 0), (4096, 4096), ("5GiB", 5 << 30), ("512MB", 512 << 20), ("1.5KB", 1536), ("2 TiB", 2 << 40), ("7B", 7)],
)
def test_sizes(text: Any, count: int) -> None:
    assert flags.parse_size(text) == count


@pytest.mark.parametrize("text", ["", "GiB", "-1", "5XB", "five", True])
def test_bad_sizes(text: Any) -> None:
    with pytest.raises(ValueError, match="expected a size such as"):
        flags.parse_size(text)


def test_usage_names_every_flag() -> None:
    shown = flags.format_usage("tikv-server", FLAGS)
    for flag in FLAGS:
        assert f"--{flag.name}" in shown
        assert flag.about in shown
