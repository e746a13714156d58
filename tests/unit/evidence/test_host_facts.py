"""Tests for collecting host information, including on systems that restrict access to it."""

from __future__ import annotations

from pathlib import Path

import psutil
import pytest

from drillyard.evidence import host_facts


def test_reads_facts_of_current_host(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    host = host_facts.read_host_facts([tmp_path / "nothing", tmp_path / "data", tmp_path])
    assert host.kernel
    assert host.system
    assert 0 < host.usable_cpus <= host.cpus
    assert 0 < host.memory_available <= host.memory
    assert host.uptime_s > 0
    assert "hard limit" in host.open_files
    assert [disk.directory for disk in host.disks] == [str(tmp_path / "data")], "expected one entry per file system"
    assert 0 < host.disks[0].free <= host.disks[0].total


def test_unavailable_facts_are_zero(monkeypatch: pytest.MonkeyPatch) -> None:
    def hide(*_: object) -> None:
        raise RuntimeError("line 'btime' was not found in /proc/stat")

    for name in ("virtual_memory", "swap_memory", "boot_time"):
        monkeypatch.setattr(psutil, name, hide)
    host = host_facts.read_host_facts([])
    assert (host.memory, host.memory_available, host.swap_used, host.uptime_s, host.disks) == (0, 0, 0, 0.0, ())
    assert host.cpus > 0
