"""The lines that PD logs during faults, on virtual time. Their forms are those of a real PD 8.1."""

from __future__ import annotations

from pathlib import Path

from tests.support.log_forms import wait_for_forms
from tests.support.virtual_pds import VirtualPds, on_virtual_pds

LEADER_KILLED = """
INFO "peer became active" peer-id
WARN "established TCP streaming connection with remote peer" stream-writer-type local-member-id remote-peer-id
WARN "lost TCP streaming connection with remote peer" stream-reader-type local-member-id remote-peer-id error
WARN "peer became inactive (message send to peer failed)" peer-id error
INFO "N is starting a new election at term N"
INFO "N became pre-candidate at term N"
INFO "N [logterm: N, index: N] sent MsgPreVote request to N at term N"
INFO "N [logterm: N, index: N, vote: N] cast MsgVote for N [logterm: N, index: N] at term N"
INFO "N [term: N] received a MsgVote message with higher term from N [term: N]"
INFO "N received MsgVoteResp from N at term N"
INFO "N has received N MsgVoteResp votes and N vote rejections"
INFO "N became leader at term N"
INFO "raft.node: N lost leader N at term N"
INFO "raft.node: N elected leader N at term N"
INFO "pd leader has changed, try to re-campaign a pd leader"
INFO "campaign PD leader ok" campaign-leader-name
INFO "PD leader is ready to serve" leader-name
INFO "start to watch pd leader" pd-leader
"""
QUORUM_LOST = """
WARN "N stepped down to follower since quorum is not active"
INFO "no longer a leader because lease has expired, pd leader will step down"
ERROR "failed to pass pre-check, check pd leader later" error
"""


def test_faults_are_logged_as_pd_logs_them(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        await servers.kill(await servers.wait_for_leader())
        logs = [servers.log(place) for place in servers.running]
        await wait_for_forms(lambda: "".join(log.read_text() for log in logs), LEADER_KILLED)
        await servers.kill(*set(servers.running) - {await servers.wait_for_leader()})
        await wait_for_forms(lambda: "".join(log.read_text() for log in logs), QUORUM_LOST)

    on_virtual_pds(tmp_path, steps)
