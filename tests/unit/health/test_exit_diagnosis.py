"""Tests for diagnosing why a member exited from its log lines, exit code and signal."""

from __future__ import annotations

from signal import Signals
from typing import Any

import pytest

from drillyard.health.causes.exit_diagnosis import diagnose_exit
from drillyard.health.causes.exit_rules import EXIT_RULES
from drillyard.health.exits import ExitedMember
from drillyard.model.member import DeployedMember, EndedBy, Exit, MemberContainer
from drillyard.model.topology import Role


def tikv(
    *lines: str, code: int | None = 1, signal: int | None = None, is_asked: bool = False, **more: Any
) -> ExitedMember:
    container = MemberContainer("tikv1", "", "") if more.pop("in_container", False) else None
    how = Exit(None if signal else code, signal, is_asked, 0.0, **more)
    return ExitedMember(DeployedMember("tikv1", Role.TIKV, running=False, exit=how, container=container), lines)


def pd(*lines: str, code: int = 1, **more: Any) -> ExitedMember:
    return ExitedMember(DeployedMember("pd1", Role.PD, running=False, exit=Exit(code, None, False, 0.0, **more)), lines)


STAMP = "[2026/09/20 08:15:30.123 +00:00]"
# Each case is (exited member, expected cause, expected fragment of the cause's text).
LOG_CASES: list[tuple[ExitedMember, str, str]] = [
    (pd(by=EndedBy.NO_IMAGE, error="ErrImagePull"), "missing-image", "the image for pd1 is unavailable: ErrImagePull"),
    (pd(by=EndedBy.REJECTED, error="exceeded quota"), "pod-rejected", "the pod for pd1: exceeded quota"),
    (pd(by=EndedBy.NOT_STARTED, error="runc: cannot set memory limit: no cgroup"), "limit-unsupported", "no cgroup"),
    (pd("mkdir /data/server: permission denied"), "volume-not-writable", "pd1 cannot write to its volume"),
    (pd(by=EndedBy.UNBOUND, error="no such class"), "unbound-claim", "pd1 has no volume: no such class"),
    (
        pd(by=EndedBy.UNSCHEDULABLE, error="Insufficient memory"),
        "unschedulable",
        "cannot be scheduled on any node: Insufficient memory",
    ),
    (
        tikv(by=EndedBy.KEEPER_LOST, code=None),
        "keeper-lost",
        "tikv1 exited because the cluster's supervisor process died",
    ),
    (
        tikv("exec /tikv-server: exec format error", code=255),
        "wrong-architecture",
        "tikv1 cannot run: its executable was built for a different CPU architecture",
    ),
    (
        pd(by=EndedBy.NOT_STARTED, error="exec /pd-server: exec format error"),
        "wrong-architecture",
        "pd1 cannot run",
    ),
    (
        tikv(by=EndedBy.REMOVED, code=None),
        "removed",
        "tikv1's container was removed",
    ),
    (
        pd(
            by=EndedBy.NOT_STARTED,
            error="driver failed programming external connectivity on endpoint pd1 (4f8c3e2a): "
            "Bind for 127.0.0.1:2379 failed: port is already allocated",
        ),
        "port-taken",
        "pd1 cannot listen: port is already allocated",
    ),
    (
        pd(
            by=EndedBy.NOT_STARTED,
            error="failed to bind host port for 127.0.0.1:2379:172.18.0.2:2379/tcp: address already in use",
        ),
        "port-taken",
        "pd1 cannot listen: address already in use",
    ),
    (
        pd(by=EndedBy.NOT_STARTED, error="driver failed programming external connectivity"),
        "cannot-run",
        "pd1 could not be started: driver failed programming external connectivity",
    ),
    (
        tikv(
            by=EndedBy.NOT_STARTED, error='exec: "/tikv-server": stat /tikv-server: no such file or directory', code=127
        ),
        "cannot-run",
        'exec: "/tikv-server": stat /tikv-server: no such file or directory',
    ),
    (
        tikv("cannot run /opt/tikv-server: [Errno 13] Permission denied", code=127),
        "cannot-run",
        "cannot run /opt/tikv-server: [Errno 13] Permission denied",
    ),
    (
        tikv("error: Found argument '--no-such' which wasn't expected, or isn't valid in this context"),
        "bad-flag",
        "tikv1 rejected a flag: Found argument '--no-such' which wasn't expected",
    ),
    (
        pd(f'{STAMP} [FATAL] [main.go:97] ["parse cmd flags error"] [error="unknown flag: --no-such"]', code=1),
        "bad-flag",
        "--no-such",
    ),
    (pd("unknown flag: --no-such"), "bad-flag", "pd1 rejected a flag: unknown flag: --no-such"),
    (pd("unknown shorthand flag: 'x' in -x"), "bad-flag", "unknown shorthand flag: 'x' in -x"),
    (pd("flag provided but not defined: -no-such", code=2), "bad-flag", "flag provided but not defined: -no-such"),
    (
        tikv(
            "failed to validate config: invalid configuration: "
            "raftstore.raft-election-timeout-ticks can't less than raft-heartbeat-ticks"
        ),
        "bad-config",
        "tikv1 rejected its configuration: invalid configuration: raftstore.raft-election-timeout-ticks can't less",
    ),
    (
        tikv("invalid auto generated configuration file /data/last_tikv.toml, err expected an equals"),
        "bad-config",
        "last_tikv.toml",
    ),
    (tikv("unknown configuration options: raftstore.no-such"), "bad-config", "raftstore.no-such"),
    (
        tikv(
            f'{STAMP} [FATAL] [server.rs:895] ["failed to bootstrap raft_server id: \\"[src/server/node.rs:229]: '
            "cluster ID mismatch, local 7 != remote 9, you are trying to connect to another cluster, please reconnect "
            'to the correct PD\\""]'
        ),
        "cluster-id-mismatch",
        "tikv1 has data from a different cluster: cluster ID mismatch, local 7 != remote 9, you are trying",
    ),
    (
        tikv(
            f'{STAMP} [FATAL] [tikv_server.py:1] ["cluster ID mismatch: '
            'the data directory is of cluster 7, PD serves cluster 9"]'
        ),
        "cluster-id-mismatch",
        "cluster ID mismatch: the data directory is of cluster 7, PD serves cluster 9",
    ),
    (
        pd(
            f'{STAMP} [FATAL] [main.go:232] ["run server failed"] [error="member 8e9e05c52164694d has already been '
            'bootstrapped"]'
        ),
        "pd-data-lost",
        "pd1 cannot rejoin the existing PD cluster: has already been bootstrapped",
    ),
    (
        pd(
            '[FATAL] ["run server failed"] [error="error validating peerURLs {ClusterID:7 Members:[]}: '
            'member count is unequal"]'
        ),
        "pd-data-lost",
        "error validating peerURLs",
    ),
    (
        pd("the member has been permanently removed from the cluster"),
        "pd-data-lost",
        "has been permanently removed from the cluster",
    ),
    (
        tikv(
            f'{STAMP} [FATAL] [server.rs:895] ["failed to start node: Grpc(RpcFailure(RpcStatus {{ code: 2-UNKNOWN, '
            'message: "duplicated store address: id:5 address:"tikv1:20160" version:"8.5.5" , already registered by '
            'id:1 address:"tikv1:20160" "'
        ),
        "duplicate-store-address",
        'tikv1 has the same address as another store: duplicated store address: id:5 address:"tikv1:20160"',
    ),
    (
        tikv('[FATAL] ["failed to start node: store is tombstone id:1 address:\\"tikv1:20160\\" state:Tombstone"]'),
        "store-tombstone",
        "tikv1 was permanently removed from the cluster: store is tombstone id:1",
    ),
    (
        tikv(
            f'{STAMP} [FATAL] [server.rs:1] ["the maximum number of open file descriptors is too small, got 20000, '
            'expect greater or equal to 123880"]'
        ),
        "open-files",
        "got 20000, expect greater or equal to 123880",
    ),
    (
        tikv(
            f'{STAMP} [FATAL] [server.rs:412] ["lock /data/LOCK failed, maybe another instance is using this '
            'directory."]'
        ),
        "data-in-use",
        "tikv1's data directory is in use by another process",
    ),
    (
        tikv("/data/tikv1 is in use by pid 4711; stop that process, or name another directory"),
        "data-in-use",
        "tikv1's data directory is in use by another process",
    ),
    (
        tikv("IO error: While open directory: /data/tikv1/db: Too many open files; look at the disk's health"),
        "open-files",
        "the open file limit is too low for tikv1: Too many open files",
    ),
    (
        pd("member pd1 (7) has already been part of this cluster with another data directory than /data/pd1; give"),
        "pd-data-lost",
        "has already been part of this cluster with another data directory",
    ),
    (
        pd("pd-server: /etc/pd1.toml: lease: 'often' is not usable; a whole number is wanted", code=2),
        "bad-config",
        "pd1 rejected its configuration: lease: 'often' is not usable; a whole number is wanted",
    ),
    (pd("panic: file already locked (timeout)"), "data-in-use", "pd1's data directory is in use"),
    (
        tikv(f'{STAMP} [FATAL] ["/data is no data directory of an emulated member (its format is unknown)"]'),
        "not-its-data",
        "tikv1 does not recognise the files in its data directory: is no data directory of an emulated member",
    ),
    (
        tikv(f'{STAMP} [FATAL] ["/data/tikv1 has on-disk format 3; this version reads up to 2"]'),
        "newer-format",
        "tikv1 cannot read the format of its data: has on-disk format 3; this version reads up to 2",
    ),
    (
        tikv("another release of drillyard started this cluster; restart all of it with `down`, then `up`"),
        "other-release",
        "tikv1 cannot start: another release of drillyard started this cluster",
    ),
    (
        tikv(f'{STAMP} [FATAL] ["/data/tikv1 cannot be opened (corrupted): MANIFEST-000005 is damaged"]'),
        "data-corrupted",
        "tikv1 cannot serve because its data is corrupted: cannot be opened (corrupted): MANIFEST-000005 is damaged",
    ),
    (
        pd(f'{STAMP} [FATAL] ["the storage in /data/pd1 failed (corrupted): Corruption: block checksum mismatch"]'),
        "data-corrupted",
        "pd1 cannot serve because its data is corrupted",
    ),
    (
        tikv("critical config check failed: can't enable ttl on a non-ttl instance"),
        "bad-config",
        "tikv1 rejected its configuration: critical config check failed: can't enable ttl on a non-ttl instance",
    ),
    (
        pd('[FATAL] ["run server failed"] [error="listen tcp 0.0.0.0:2379: bind: address already in use"]'),
        "port-taken",
        "pd1 cannot listen: address already in use",
    ),
    (
        tikv("lock 0.0.0.0:20160 failed, maybe another instance is binding with this address."),
        "port-taken",
        "maybe another instance is binding with this address",
    ),
    (
        tikv(
            "IO error: No space left on device: While appending to file: /data/db/000012.log: No space left on device"
        ),
        "disk-full",
        "tikv1 has no disk space left",
    ),
    (tikv("storage failed (disk full): ENOSPC"), "disk-full", "tikv1 has no disk space left"),
    (pd('[error="etcdserver: mvcc: database space exceeded"]'), "disk-full", "pd1 has no disk space left"),
    (
        tikv(
            f'{STAMP} [FATAL] [lib.rs:465] ["failed to get timestamp from PD: '
            'Other(\\"[components/pd_client/src/tso.rs:100]: Timestamp channel is dropped\\")"]'
        ),
        "timestamp-race",
        "tikv1 exited because it requested a timestamp before PD was ready",
    ),
]


@pytest.mark.parametrize(
    ("ended", "name", "text"), LOG_CASES, ids=[f"{case[1]}-{at}" for at, case in enumerate(LOG_CASES)]
)
def test_log_lines_identify_cause(ended: ExitedMember, name: str, text: str) -> None:
    cause = diagnose_exit(ended)
    assert cause is not None
    assert cause.name == name
    assert text in cause.text
    assert cause.fix


def test_every_exit_rule_has_an_example() -> None:
    assert {name for _, name, _ in LOG_CASES} == {known.name for known in EXIT_RULES}


@pytest.mark.parametrize(
    ("ended", "name", "text"), LOG_CASES, ids=[f"{case[1]}-{at}" for at, case in enumerate(LOG_CASES)]
)
def test_quoted_log_text_has_no_trailing_delimiters(ended: ExitedMember, name: str, text: str) -> None:
    cause = diagnose_exit(ended)
    assert cause is not None
    assert cause.text[-1] not in '\\"][ ', "trailing quotes and brackets from the log line must be stripped"


OUTSIDE = "tikv1 was terminated by an external signal"
SIGNALS: list[tuple[str, ExitedMember, str, str]] = [
    (
        "external SIGKILL",
        tikv(signal=9),
        "killed",
        f"{OUTSIDE} (SIGKILL)",
    ),
    ("external SIGTERM", tikv(signal=15), "killed", f"{OUTSIDE} (SIGTERM)"),
    (
        "docker kill",
        tikv(signal=9, by=EndedBy.DOCKER),
        "killed",
        "tikv1 was stopped with `docker kill` or `docker stop`",
    ),
    (
        "docker stop, clean exit",
        tikv(code=0, by=EndedBy.DOCKER),
        "killed",
        "tikv1 was stopped with `docker kill` or `docker stop`",
    ),
    (
        "docker stop, killed by the signal",
        tikv(signal=15, by=EndedBy.DOCKER),
        "killed",
        "tikv1 was stopped with `docker kill` or `docker stop`",
    ),
    (
        "external SIGTERM, clean exit",
        tikv(f'{STAMP} [INFO] [member.rs:1] ["received signal to exit"] [signal=SIGTERM]', code=0),
        "killed",
        OUTSIDE,
    ),
    (
        "external SIGTERM, real TiKV",
        tikv(f'{STAMP} [INFO] [signal_handler.rs:21] ["receive signal 15, stopping server..."]', code=0),
        "killed",
        OUTSIDE,
    ),
    (
        "SIGKILL after a logged error",
        tikv("Too many open files", signal=9),
        "killed",
        f"{OUTSIDE} (SIGKILL)",
    ),
    ("a crash", tikv(signal=11), "crashed", "tikv1 crashed (SIGSEGV)"),
    ("an abort", tikv(signal=6), "crashed", "tikv1 crashed (SIGABRT)"),
    *(
        (f"crash signal {number}", tikv(signal=number), "crashed", f"tikv1 crashed ({Signals(number).name})")
        for number in (4, 5, 7, 8, 31)
    ),
    *(
        (f"signal {number}", tikv(signal=number), "killed", f"{OUTSIDE} ({Signals(number).name})")
        for number in (1, 2, 3, 10, 12, 13, 14)
    ),
]


@pytest.mark.parametrize(("ended", "name", "text"), [case[1:] for case in SIGNALS], ids=[case[0] for case in SIGNALS])
def test_signal_is_classified_as_kill_or_crash(ended: ExitedMember, name: str, text: str) -> None:
    cause = diagnose_exit(ended)
    assert cause is not None
    assert (cause.name, cause.text) == (name, text)
    assert "tikv1" in cause.fix


@pytest.mark.parametrize(("in_container", "fix"), [(True, "TIKV_MEMORY"), (False, "give it more memory")])
def test_out_of_memory_outranks_log_lines(in_container: bool, fix: str) -> None:
    cause = diagnose_exit(tikv("No space left on device", signal=9, is_oom=True, in_container=in_container))
    assert cause is not None
    assert cause.name == "out-of-memory"
    assert cause.text == "tikv1 was killed by the kernel because it used too much memory"
    assert fix in cause.fix


@pytest.mark.parametrize(
    "ended",
    [
        tikv("cluster ID mismatch", is_asked=True),
        tikv(signal=9, is_asked=True),
        tikv(signal=9, is_asked=True, is_oom=True),
    ],
    ids=["words", "a signal", "out of memory"],
)
def test_requested_exit_has_no_cause(ended: ExitedMember) -> None:
    assert diagnose_exit(ended) is None


@pytest.mark.parametrize(
    "ended",
    [
        tikv(),
        tikv(code=0),
        tikv(code=None),
        tikv('[INFO] [server.rs:1] ["TiKV is ready to serve"]', "thread panicked at 'index out of bounds'"),
        tikv('[INFO] ["cluster already bootstrapped"] [cluster_id=7]', '[INFO] ["get timestamp from PD"]'),
    ],
    ids=["empty log", "clean exit", "code unknown", "unrecognised lines", "healthy lines"],
)
def test_unrecognised_exit_has_no_cause(ended: ExitedMember) -> None:
    assert diagnose_exit(ended) is None


RACE = 'failed to get timestamp from PD: Other("Timestamp channel is dropped")'
FULL = "IO error: No space left on device"
TAKEN, UNRUN = "listen tcp 0.0.0.0:2379: bind: address already in use", "cannot run /opt/tikv-server: it ended"
MISMATCH = "cluster ID mismatch, local 7 != remote 9"


@pytest.mark.parametrize(
    ("lines", "name"),
    [
        ((FULL, RACE), "disk-full"),
        ((RACE, FULL), "disk-full"),
        ((RACE, MISMATCH, FULL), "cluster-id-mismatch"),
        ((MISMATCH, RACE), "cluster-id-mismatch"),
        ((TAKEN, UNRUN), "port-taken"),
        ((UNRUN, TAKEN), "port-taken"),
    ],
)
def test_root_cause_outranks_its_consequences(lines: tuple[str, ...], name: str) -> None:
    """The order of the log lines must not matter."""
    cause = diagnose_exit(tikv(*lines))
    assert cause is not None
    assert cause.name == name


def test_log_lines_outrank_signal() -> None:
    cause = diagnose_exit(tikv(MISMATCH, signal=6))
    assert cause is not None
    assert cause.name == "cluster-id-mismatch"


def test_newest_matching_line_is_quoted() -> None:
    cause = diagnose_exit(tikv(MISMATCH, "something else", "cluster ID mismatch, local 7 != remote 8", "the end"))
    assert cause is not None
    assert cause.text.endswith("cluster ID mismatch, local 7 != remote 8")


@pytest.mark.parametrize("welcome", ["Welcome to TiKV", "Welcome to Placement Driver (PD)"])
def test_log_lines_from_earlier_runs_are_ignored(welcome: str) -> None:
    """A container's log spans all of its runs, and each run begins with the server's welcome line."""
    hello = f'{STAMP} [INFO] [lib.rs:92] ["{welcome}"]'
    assert diagnose_exit(tikv(hello, MISMATCH, hello, "something else")) is None
    cause = diagnose_exit(tikv(hello, MISMATCH, hello, RACE))
    assert cause is not None
    assert cause.name == "timestamp-race", "the mismatch has higher precedence, but is from an earlier run"
    note = diagnose_exit(tikv(MISMATCH, hello, by=EndedBy.NOT_STARTED, error="just now"))
    assert note is not None
    assert note.name == "cannot-run"


def test_runtime_error_outranks_log_lines() -> None:
    cause = diagnose_exit(tikv("could not be started: long ago", by=EndedBy.NOT_STARTED, error="just now"))
    assert cause is not None
    assert cause.text == "tikv1 could not be started: just now"


def test_braces_in_log_lines_are_preserved() -> None:
    cause = diagnose_exit(pd("unknown flag: --x={member}"))
    assert cause is not None
    assert cause.text == "pd1 rejected a flag: unknown flag: --x={member}"
