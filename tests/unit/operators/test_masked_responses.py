"""The operator's view rewords logs and errors, and the diagnosis still recognises their causes."""

import re
from pathlib import Path

import pytest

from drillyard.health.causes.exit_diagnosis import diagnose_exit
from drillyard.health.exits import ExitedMember
from drillyard.health.log_lines import RESTART_MARKER
from drillyard.model.member import EMULATED, REAL, DeployedMember, Exit
from drillyard.model.topology import Role
from drillyard.operations.operator_view.logs import mask_log
from drillyard.operations.operator_view.responses import mask_error, mask_value
from tests.support.giveaways import find_giveaways

HOME = Path("/home/ann/cluster")
REAL_LOGS = Path(__file__).parents[1] / "health" / "real_logs"
FATAL = '[2026/01/05 09:00:00.500 +00:00] [FATAL] [member.py:404] ["{}"] [fix="set --data-dir to an empty directory"]'
TRACEBACK = ["Traceback (most recent call last):", '  File "server.py", line 1', "TypeError: no"]


def exited(role, code, kind=EMULATED):
    return DeployedMember(f"{role.value}1", role, kind=kind, running=False, exit=Exit(code, None, False, 1767603601.0))


@pytest.mark.parametrize(
    ("role", "error", "cause"),
    [
        (Role.TIKV, "cannot listen on 192.0.2.1:20160: Address already in use", "port-taken"),
        (Role.TIKV, "PD rejected this store: store 4 is a tombstone, it was removed", "store-tombstone"),
        (Role.TIKV, 'PD rejected this store: duplicated store address: id:9 git_hash:\\"drillyard-1.2.3\\"', "dup"),
        (Role.TIKV, "cluster ID mismatch, local 1 != remote 2", "cluster-id-mismatch"),
        (Role.TIKV, f"{HOME}/data/tikv1 cannot be opened (corrupted): Corruption: bad block", "data-corrupted"),
        (
            Role.TIKV,
            "storage failed (disk full): it failed (disk full): IO error: No space left on device",
            "disk-full",
        ),
        (Role.PD, "cannot listen on 192.0.2.1:2379: Address already in use", "port-taken"),
        (Role.PD, "member pd1 (255) has already been part of this cluster with another data; restore it", "pd-data"),
    ],
)
def test_a_fatal_error_loses_its_advice_and_keeps_its_cause(role, error, cause):
    member, lines = exited(role, 1), (FATAL.format(error), f"{error}; set --data-dir to an empty directory")
    [shown] = mask_log(lines, member, HOME)
    assert find_giveaways({"logs": shown}, HOME) == []
    assert diagnose_exit(ExitedMember(member, (shown,))).name.startswith(cause)
    assert diagnose_exit(ExitedMember(member, lines)).name.startswith(cause)


@pytest.mark.parametrize("role", Role)
@pytest.mark.parametrize(
    "problem",
    [
        "unknown key some.size, did you mean emulator.nominal-region-size?",
        "some.size: '2 megs' is invalid, expected a size such as 5GiB; line 9: unknown key other",
    ],
)
def test_a_rejected_configuration_names_the_setting_only(role, problem):
    member = exited(role, 2)
    lines = ["an earlier error", RESTART_MARKER, f"invalid configuration: {HOME}/config/a.toml: line 3: {problem}"]
    [shown] = mask_log(lines, member, HOME)
    assert "some.size" in shown
    assert find_giveaways({"logs": shown}, HOME) == []
    assert diagnose_exit(ExitedMember(member, (shown,))).name == "bad-config"


@pytest.mark.parametrize("role", Role)
def test_a_crash_has_no_traceback(role):
    prefix, member = "[2026/01/05 09:00:00.500 +00:00]", exited(role, 1)
    lines = [
        f'{prefix} [ERROR] [member.py:1] ["a background task failed"] [error="TypeError: no"] [stack="Traceback"]',
        f'{prefix} [FATAL] [member.py:2] ["the member crashed"] [error="TypeError: no"]',
        *TRACEBACK,
    ]
    [shown] = mask_log(lines, member, HOME)
    assert find_giveaways({"logs": shown}, HOME) == []
    assert diagnose_exit(ExitedMember(member, (shown,))).name == "crashed"


@pytest.mark.parametrize(
    ("role", "level", "event", "recorded"),
    [
        (
            Role.TIKV,
            "ERROR",
            '["store heartbeat failed"] [err="DEADLINE_EXCEEDED: Deadline Exceeded"]',
            '["store heartbeat failed"]',
        ),
        (
            Role.TIKV,
            "ERROR",
            '["connection aborted"] [addr=127.0.0.1:20162] [receiver_err="UNAVAILABLE: connection lost"] '
            '[sink_error="UNAVAILABLE: connection lost"]',
            '["connection aborted"]',
        ),
        (
            Role.TIKV,
            "INFO",
            '["check leader failed"] [to_store=4] [error="UNAVAILABLE: failed to connect to all addresses"]',
            '["check leader failed"]',
        ),
        (Role.PD, "FATAL", '["cannot listen on 127.0.0.1:2384: Address already in use"]', '["run server failed"]'),
    ],
)
def test_a_line_reads_as_a_real_server_wrote_it(role, level, event, recorded):
    line = f"[2026/01/05 09:00:00.500 +00:00] [{level}] [member.py:1] {event}"
    [shown] = mask_log([line], exited(role, 1), HOME)
    real = next(one for one in (REAL_LOGS / f"{role.value}.txt").read_text().splitlines() if recorded in one)
    shown, real = (re.sub(r"^\[.*?\] | \[(thread_id|stack)=.*", "", one) for one in (shown, real))
    assert shown.startswith(real)  # the recorded lines are truncated


@pytest.mark.parametrize(
    ("role", "event", "expected"),
    [
        (
            Role.TIKV,
            '["using config"] [data_dir="/my data"] [pd=a:1,b:2] [pid=7]',
            r'[common.rs:117] ["using config"] [config="{\"storage\":{\"data-dir\":\"/my data\"},'
            r'\"pd\":{\"endpoints\":[\"a:1\",\"b:2\"]}}"]',
        ),
        (
            Role.TIKV,
            '["snapshot sent"] [region_id=6] [to_peer_id=16]',
            '[snap.rs:584] ["sent snapshot"] [region_id=6] [thread_id=',
        ),
        (Role.TIKV, '["http://a:1 no longer belongs to cluster 1, it is in 2"]', '[lib.rs:477] ["http://a:1 no'),
        (
            Role.PD,
            '["PD config"] [name=pd0] [initial_cluster="pd0=http://a:1"] [data_dir=/data]',
            r'[config="{\"name\":\"pd0\",\"data-dir\":\"/data\",\"initial-cluster\":\"pd0=http://a:1\"}"]',
        ),
        (
            Role.PD,
            '["store is up"] [store_id=2] [store_address=a:1]',
            '[cluster.go:1658] ["store has changed to serving"] [store-id=2] [store-address=a:1]',
        ),
        (
            Role.PD,
            '["adding a member"] [name=pd3] [member_id=255] [peer_urls=http://a:1]',
            '[cluster.go:395] ["added member"] [added-peer-id=ff] [added-peer-peer-urls="[http://a:1]"]',
        ),
        (Role.PD, '["6496a59312cf6fed became leader at term 2"]', '[raft.go:771] ["6496a59312cf6fed became'),
    ],
)
def test_a_routine_line_has_the_real_location_and_fields(role, event, expected):
    [shown] = mask_log([f"[2026/01/05 09:00:00.500 +00:00] [INFO] [member.py:1] {event}"], exited(role, 1), HOME)
    assert expected in shown


def test_a_real_servers_lines_keep_their_words():
    lines = ('[2026/01/05 09:00:00.500 +00:00] [INFO] [lib.rs:88] ["Welcome to TiKV"]', "thread 'main' panicked; oh")
    assert mask_log(lines, exited(Role.TIKV, 1, REAL), HOME) == lines


def test_errors_and_values_name_neither_this_machine_nor_its_commands():
    error = f"{HOME}/data is busy; restore it first (`drillyard verify --name drill` shows which)"
    assert mask_error(error, HOME) == "/srv/tikv/data is busy; restore it first (`members` shows which)"
    store, pd = mask_value([{"version": one, "git_hash": "drillyard-1.2.3"} for one in ("8.1.0", "v8.1.0")], HOME)
    assert len({store["git_hash"], pd["git_hash"]}) == 2
    assert find_giveaways({"stores": str([store, pd])}, HOME) == []
