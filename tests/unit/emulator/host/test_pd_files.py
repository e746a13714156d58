"""Test PD configuration files with deprecated keys and with settings that the emulator ignores."""

from __future__ import annotations

from pathlib import Path

import pytest

from drillyard.emulator.host.flags import BadFlag
from drillyard.emulator.pd.server import parse_options
from drillyard.emulator.placement.config import PdOptions


def started(directory: Path, text: str) -> PdOptions:
    file = directory / "pd.toml"
    file.write_text(text)
    options = parse_options([f"--config={file}"])
    assert options is not None
    return options


def test_settings_without_effect_are_kept_for_config(tmp_path: Path) -> None:
    options = started(tmp_path, '[schedule]\nenable-witness = true\n[replication-mode.dr-auto-sync]\nlabel-key = "a"\n')
    assert options.shown == {"schedule.enable-witness": "true", "replication-mode.dr-auto-sync.label-key": "a"}


def test_deprecated_keys_are_translated(tmp_path: Path) -> None:
    options = started(
        tmp_path,
        "[schedule]\ndisable-remove-down-replica = true\nstore-balance-rate = 3.0\n"
        "[pd-server]\ntrace-region-flow = false\n",
    )
    assert not options.placing.enable_remove_down_replica
    assert options.placing.enable_make_up_replica
    assert options.shown == {"pd-server.flow-round-by-digit": 127}


@pytest.mark.parametrize(
    ("text", "mistake"),
    [
        ("[schedule]\nlow-space-ratio = 0.5\n", "low-space-ratio should be larger than high-space-ratio"),
        ('[replication]\nisolation-level = "zone"\n', "isolation-level must be one of location-labels or empty"),
        ('[pd-server]\nkey-type = "x"\n', "key-type x is invalid"),
        ("[schedule]\nenable-make-up-replica = true\ndisable-make-up-replica = true\n", "are conflict"),
    ],
)
def test_settings_that_do_not_go_together_are_refused(tmp_path: Path, text: str, mistake: str) -> None:
    with pytest.raises(BadFlag, match=mistake):
        started(tmp_path, text)
