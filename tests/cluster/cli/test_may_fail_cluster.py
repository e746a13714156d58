"""Tests of the failure tolerance that `status` and `verify` report while members are down."""

from __future__ import annotations

from drillyard.cli import exit_codes
from tests.support.shell import PATIENCE_S, Shell
from tests.support.waiting import until

FULL_TOLERANCE = ["tolerates 1 PD failure and 1 TiKV failure"]


def wait_for_tolerance(drillyard: Shell, *text: str) -> None:
    """Wait until the failure tolerance lines in `status` start with the given prefixes.

    Polling is needed because an election or a heartbeat may still be pending right after a change.
    """
    told: list[str] = []

    def matches() -> bool:
        told[:] = drillyard("status", "--json").document["deployment"]["survivability"]["text"]
        return len(told) == len(text) and all(one.startswith(start) for one, start in zip(told, text, strict=True))

    until(matches, lambda: f"{text}, but status reports {told}", timeout_s=PATIENCE_S)


def start_and_verify(drillyard: Shell, *members: str) -> None:
    for member in members:
        drillyard("start", member)
    assert drillyard("verify", "--wait", "--timeout", "100").code == exit_codes.OK


def test_failure_tolerance_tracks_member_failures(drillyard: Shell) -> None:
    ran = drillyard("up", "--topology", str(drillyard.topology()), "--json")
    assert ran.code == exit_codes.OK, ran
    survivability = ran.document["report"]["survivability"]
    assert survivability["text"] == FULL_TOLERANCE
    assert (survivability["pd"]["may_fail"], survivability["tikv"]["may_fail"]) == (1, 1)
    assert (survivability["regions"], survivability["is_complete"]) == (1, True)
    wait_for_tolerance(drillyard, *FULL_TOLERANCE)
    assert "tolerates   1 PD failure and 1 TiKV failure\n" in drillyard("verify").out

    drillyard("kill", "tikv1")
    no_tikv = "tolerates no TiKV failure: tikv1 is down; without tikv0 or tikv2, region "
    wait_for_tolerance(drillyard, "tolerates 1 PD failure", no_tikv)
    told = drillyard("verify", "--json").document["report"]["survivability"]["tikv"]
    assert told["may_fail"] == 0
    assert [loss["member"] for loss in told["critical"]] == ["tikv0", "tikv2"]

    drillyard("kill", "tikv0")
    wait_for_tolerance(drillyard, "tolerates 1 PD failure", "region ")
    told = drillyard("status", "--json").document["deployment"]["survivability"]["tikv"]
    assert (told["may_fail"], told["lost"]["count"]) == (0, 1)
    assert told["lost"]["because"] == "tikv0 and tikv1 are down"
    start_and_verify(drillyard, "tikv0", "tikv1")
    wait_for_tolerance(drillyard, *FULL_TOLERANCE)

    drillyard("kill", "pd0")
    wait_for_tolerance(drillyard, "tolerates no PD failure: pd0 is down", "tolerates 1 TiKV failure")
    drillyard("kill", "pd2")
    wait_for_tolerance(drillyard, "PD has lost its quorum (pd0 and pd2 are down)", "TiKV failure tolerance unknown: ")
    assert "            PD has lost its quorum (pd0 and pd2 are down)\n" in drillyard("verify").out
    start_and_verify(drillyard, "pd0", "pd2")
    wait_for_tolerance(drillyard, *FULL_TOLERANCE)

    drillyard("down")
    assert drillyard("status", "--json").document["deployment"]["survivability"] is None


def test_status_lists_members_while_pd_hangs(drillyard: Shell) -> None:
    ran = drillyard("up", "--topology", str(drillyard.topology(1, 1)), "--json")
    assert ran.code == exit_codes.OK, ran
    told = ran.document["report"]["survivability"]
    assert told["text"][0] == "tolerates no PD failure: there is only 1 voter"
    assert told["text"][1].startswith("tolerates no TiKV failure: there is only 1 voter; without tikv0, region ")
    drillyard("pause", "pd0")
    ran = drillyard("status")
    assert ran.code == exit_codes.OK
    assert "pd0         emulated PD          paused" in ran.out
    assert "tikv0       emulated TiKV        running" in ran.out
    assert "            PD has lost its quorum (pd0 is paused)\n" in ran.out
    assert "            TiKV failure tolerance unknown: no PD member is responding\n" in ran.out
    drillyard("resume", "pd0")
