"""Output, exit codes and cleanup of member commands that are run with `--measure`."""

from __future__ import annotations

import asyncio
import signal

from drillyard.cli import exit_codes
from drillyard.clients.tikv import RawClient
from tests.support.attempts import served
from tests.support.shell import PATIENCE_S, Shell

PROBE_PREFIX = b"drillyard/probe/"


def probe_keys(pd_endpoints: list[str]) -> list[bytes]:
    async def run() -> list[bytes]:
        client = RawClient(pd_endpoints)
        try:
            found = await served(lambda: client.scan(b"", b"", 1000))
            return [key for key, _ in found.pairs if PROBE_PREFIX in key]
        finally:
            client.close()

    return asyncio.run(run())


def test_measure_reports_the_outage_and_deletes_probe_keys(full: Shell) -> None:
    up = full("up", "--json")
    assert up.code == exit_codes.OK, up
    leaders = []
    for member in ("tikv0", "tikv1", "tikv2"):
        ran = full("kill", member, "--measure", "--json")
        assert ran.code == exit_codes.OK, ran
        document = ran.document
        assert (document["member"]["state"], document["member"]["exit"]["signal"]) == ("stopped", "SIGKILL"), (
            "the member should stay down"
        )
        outage = document["outage"]
        assert (outage["timestamps"], outage["regions_left_out"], outage["keys_left"]) == (None, 0, [])
        (region,) = outage["regions"]
        assert (region["is_served"], region["lost"]) == (True, 0)
        if region["outage_s"] is not None:
            assert region["first_good_at"] - region["last_good_at"] > 0
            leaders.append(member)
        full("start", member)
        assert full("verify", "--wait").code == exit_codes.OK
    assert leaders, "at least one kill should have hit the region leader"
    ran = full("restart", "pd0", "--measure")
    assert ran.code == exit_codes.OK, ran
    assert "pd0 restarted at " in ran.out
    assert "timestamps: " in ran.out
    assert "; timestamps that went backwards: 0" in ran.out
    assert probe_keys(up.document["report"]["pd_endpoints"]) == []


def test_the_keys_are_deleted_also_when_pd_is_gone(full: Shell) -> None:
    up = full("up", "--json")
    assert up.code == exit_codes.OK, up
    leader = up.document["report"]["pd_leader"]
    follower = "pd1" if leader == "pd0" else "pd0"
    assert full("kill", follower).code == exit_codes.OK
    outage = full("kill", leader, "--measure", "--timeout", "10", "--json").document["outage"]
    assert (outage["timestamps"]["is_served"], outage["keys_left"]) == (False, [])
    assert [full("start", member).code for member in (leader, follower)] == [exit_codes.OK] * 2
    assert full("verify", "--wait").code == exit_codes.OK
    assert probe_keys(up.document["report"]["pd_endpoints"]) == []


def test_measure_reports_lost_quorum_and_interruption(full: Shell) -> None:
    full("kill", "tikv0")
    assert full("verify").code == exit_codes.NOT_READY
    ran = full("pause", "tikv1", "--measure", "--timeout", "3")
    assert ran.code == exit_codes.NOT_READY, ran
    assert "error: service did not stabilise within 3 s: region " in ran.err
    assert "next: drillyard verify" in ran.err
    assert "still unavailable after " in ran.out
    assert "probe keys that could not be deleted" in ran.out

    refused = full("kill", "tikv2", "--measure", "--timeout", "1", "--json").document
    assert refused["exit_code"] == exit_codes.COULD_NOT_START
    assert "tikv2 was not killed" in refused["error"]["text"]
    assert {row["name"]: row["state"] for row in full("status", "--json").document["deployment"]["members"]}[
        "tikv2"
    ] == "running"

    full("resume", "tikv1")
    full("start", "tikv0")
    assert full("verify", "--wait").code == exit_codes.OK
    full("stop", "tikv0")
    measuring = full.begin("kill", "tikv1", "--measure", "--timeout", "100")
    assert measuring.stdout is not None
    while "unavailable: region " not in (line := measuring.stdout.readline()):
        assert line, "the command exited before it could be interrupted"
    measuring.send_signal(signal.SIGINT)
    _, err = measuring.communicate(timeout=PATIENCE_S)
    assert measuring.returncode == exit_codes.INTERRUPTED
    assert "error: interrupted after tikv1 was killed; observed for " in err
    assert "last good write " in err
