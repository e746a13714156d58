"""Tests `--measure` on containers with a real PD, where a killed member disappears from the network."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from compose_subject import REAL_PD, kill_project, remove_project

from drillyard.cli import exit_codes
from tests.support.ports import free_ports
from tests.support.shell import Shell

NAME = f"measured-{os.urandom(4).hex()}"
TIKVS = ("tikv0", "tikv1", "tikv2")


@pytest.fixture
def yard(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path / "home")
    shell.env |= {"PD_IMAGE": REAL_PD.pd or "", "TIKV_IMAGE": REAL_PD.tikv or ""}
    # A member that was killed must find its published port free when it comes back.
    published = ("PD_PORT", "TIKV_PORT", "TIKV_STATUS_PORT")
    shell.env |= {name: str(port) for name, port in zip(published, free_ports(len(published)), strict=True)}
    yield shell
    kill_project(f"drillyard-{NAME}")
    shell("down", "--name", NAME, "--delete-data")
    remove_project(f"drillyard-{NAME}")


def measured(yard: Shell, operation: str, member: str) -> dict[str, Any]:
    ran = yard(operation, member, "--measure", "--name", NAME, "--json")
    assert ran.code == exit_codes.OK, ran
    outage: dict[str, Any] = ran.document["outage"]
    assert (outage["keys_left"], outage["regions_left_out"]) == ([], 0)
    assert all((region["is_served"], region["lost"]) == (True, 0) for region in outage["regions"]), outage
    return outage


@pytest.mark.timeout(400)
def test_outages_from_kills_and_pauses_are_measured(yard: Shell) -> None:
    up = yard("up", "--runtime", "compose", "--profile", "laptop", "--name", NAME, "--json")
    assert up.code == exit_codes.OK, up
    proven = [up.document["report"]["proven"]]
    left = {}
    for operation, undo, member in zip(("kill", "pause", "restart"), ("start", "resume", "verify"), TIKVS, strict=True):
        outage = measured(yard, operation, member)
        left[member] = [one["leader_moved"] for one in outage["regions"] if one["outage_s"] is not None]
        yard(undo, *([] if undo == "verify" else [member]), "--name", NAME)
        verified = yard("verify", "--wait", "--timeout", "100", "--name", NAME, "--json")
        assert verified.code == exit_codes.OK, verified
        proven.append(verified.document["report"]["proven"])
    assert all(words.startswith("real PD") for words in proven), proven
    assert any(words.startswith("real PD 8.1") for words in proven), (
        "PD should report its version at least once, although no health check waits for it"
    )
    assert any(left.values()), "at least one store should have led a region"

    for kind in ("kill", "pause"):
        (fault,) = yard("fault", "add", kind, "tikv1", "--name", NAME, "--json").document["faults"]
        assert fault["effect"].startswith(f"container drillyard-{NAME}-tikv1-1 ")
        (healed,) = yard("fault", "heal", "--all", "--name", NAME, "--json").document["faults"]
        assert healed["state"] == "undone"
        assert yard("verify", "--wait", "--timeout", "100", "--name", NAME).code == exit_codes.OK

    leader = yard("verify", "--name", NAME, "--json").document["report"]["pd_leader"]
    outage = measured(yard, "kill", leader)
    timestamps = outage["timestamps"]
    assert timestamps["outage_s"] is not None
    assert (timestamps["lost"], timestamps["pd_noticed"]["before"]) == (0, leader)
