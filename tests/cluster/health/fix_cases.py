"""For every cause: how to bring it about, what its fix may change, and how the owner follows the fix's advice."""

from __future__ import annotations

import json
import signal
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

import fix_steps as do
from broken_members import FEW_FILES, HANG, STARVED

from drillyard.health.findings import metrics
from tests.support.pd_steps import PDS, STORES


@dataclass(frozen=True)
class Case:
    cause: str
    provoke: list[object]  # steps for `Site.run`
    changes: list[str] = field(default_factory=list)  # a glob for each command in the fix that changes something
    advice: list[object] = field(default_factory=list)  # steps that follow the part of the fix that is in words
    says: str = ""
    afterwards: list[object] = field(default_factory=list)  # steps that repair what other causes describe
    when: str = ""
    runtime: str = "virtual"
    pd: int = 3
    tikv: int = 3
    pd_config: Mapping[str, object] = field(default_factory=dict)
    tikv_config: Mapping[str, object] = field(default_factory=dict)
    has_tls: bool = False  # one PD process and one store process
    is_advice_first: bool = False  # the fix asks for its commands to be run last
    wait_s: float | None = None  # for causes that only `verify --wait` reports


def fault(words: str) -> str:
    return f"fault add {words} --force"


def setting(name: str, value: object) -> str:
    return f"act set setting={name} value={value} --yes"


def pause_checker(name: str) -> str:
    return f"""act pd-send method=POST path=/checker/{name} 'body={{"delay": 9999}}' --yes"""


def post(path: str, body: object) -> str:
    return f"act pd-send method=POST 'path={path}' 'body={json.dumps(body)}' --yes"


def each(command: str, names=STORES) -> list[str]:
    return [command.replace("{}", name) for name in names]


def labels(key: str, values: str) -> list[str]:
    return [f"act set-label member=tikv{at} key={key} value={value} --yes" for at, value in enumerate(values)]


def defect(cause: str, install: object, repair: str = "start tikv1", **more) -> Case:
    """A store process is restarted with a defect, which the owner then removes."""
    return Case(cause, [STOP, install, TRY_START], advice=[do.install(), repair], runtime="local", pd=1, **more)


STOP, START, TRY_START = "stop tikv1", "start tikv1", do.attempt("start tikv1")
HEAL, ASK = "fault heal --all", "ask "
STOP_JOB = "act stop-job job=app --yes"
WRITES = fault("job app --rate 5 --clients 4")
HEAVY_WRITES = fault("job app --keys 32 --clients 8 --rate 8 --value-bytes 8KiB")
QUOTA = {"quota.foreground-write-bandwidth": "48KB"}
SMALL_DISKS = {"raftstore.capacity": "128MB", "storage.reserve-space": "20MB"}
SOON_DOWN = {"schedule.max-store-down-time": "30s"}
REMOVE = "act remove-store member=tikv1 --yes"
CACHE = "act edit-config member=tikv1 setting=storage.block-cache.capacity value={} --yes"
ENTRY_SIZE = "act set-store-config member=tikv1 setting=raftstore.raft-entry-max-size value={} --yes"
CUT_FROM_PD = each(fault("cut tikv1 --peer {}"), PDS)
IMPORT = post("/config?ttlSecond=3600", {"schedule.replica-schedule-limit": 0})
REJECT_LEADERS = post(
    "/config/label-property", {"type": "reject-leader", "action": "set", "label-key": "zone", "label-value": "a"}
)
DENY_SCHEDULING = post(
    "/config/region-label/rule",
    {
        "id": "import",
        "labels": [{"key": "schedule", "value": "deny"}],
        "rule_type": "key-range",
        "data": [{"start_key": "", "end_key": ""}],
    },
)
TRY_UP = do.attempt("up --timeout 10")

EXITS = [
    Case("killed", [fault("kill tikv1")], [START]),
    Case("stopped", ["stop pd2"], ["start pd2"]),
    Case("paused", ["pause tikv1"], ["resume tikv1"]),
    Case("crashed", [do.exit_with(-signal.SIGSEGV)], [START]),
    Case("unknown", [do.exit_with(7)], [START]),
    Case("pd-quorum-lost", ["stop pd0", "stop pd1"], ["start pd0"], afterwards=["start pd1"]),
    Case("region-quorum-lost", ["kill tikv0", "kill tikv1"], ["start tikv0"], afterwards=[START]),
    Case("host-down", [fault("host-down tikv1")], advice=[HEAL], says=ASK),
    Case("port-taken", [fault("take-port tikv1")], advice=["act end-process member=tikv1 --yes", START], says=ASK),
    Case("bad-config", [STOP, CACHE.format("lots"), TRY_START], advice=[CACHE.format("64MB"), START]),
    Case(
        "out-of-memory",
        [fault("job app --value-bytes 128KiB --keys 16"), 5, fault("memory-limit tikv0 --left-mb 1")],
        advice=[HEAL],
        tikv=1,
    ),
    Case("slow-start", [do.split(8), fault("slow-start tikv1")]),
    Case("keeper-lost", [do.kill_keeper], ["up"], runtime="local", pd=1),
    defect("bad-flag", do.install("arguments.append('--no-such=1')")),
    defect("cannot-run", do.overwrite_server(b"#!/no/such/interpreter\n")),
    defect("wrong-architecture", do.overwrite_server(b"\x7fELF" + bytes(60))),
    defect("open-files", do.install(FEW_FILES), "restart tikv1"),
    defect("hang", do.install(HANG), "restart tikv1"),
    defect("cpu-starved", do.install(STARVED), "restart tikv1", wait_s=8),
    defect("data-in-use", do.install(do.SECOND_SERVER)),
    defect("near-limit", do.install(do.LEAKED_FILES), "restart tikv1"),
    Case(
        "memory-overcommitted",
        each("act set-store-config member={} setting=storage.block-cache.capacity value=1TiB --yes"),
        advice=each("act set-store-config member={} setting=storage.block-cache.capacity value=4MiB --yes"),
        runtime="local",
        pd=1,
    ),
    defect("timestamp-race", do.install("sys.exit('failed to get timestamp from PD')")),
    Case("other-release", [STOP, do.outdate_keeper, TRY_START], ["down", "up"], runtime="local", pd=1),
    Case(
        "bad-certificate",
        [do.issue_certificate(-2, -1)],
        advice=[do.issue_certificate(-1, 1)],
        runtime="local",
        has_tls=True,
        is_advice_first=True,
    ),
]
DATA = [
    Case("data-corrupted", [fault("corrupt tikv1")], ["replace tikv1"]),
    Case(
        "data-corrupted",
        [fault("corrupt tikv1"), "kill tikv0"],
        ["start tikv0"],
        [10, "replace tikv1"],
        when="without a quorum",
    ),
    Case("data-corrupted", [fault("corrupt tikv0")], advice=[HEAL], says=ASK, tikv=1, when="in the only copy"),
    Case("data-corrupted", each(fault("corrupt {}"), STORES[:2]), advice=[HEAL], says=ASK, when="in two copies"),
    Case("data-lost", [fault("wipe tikv1")], ["replace tikv1"]),
    Case(
        "data-lost",
        [fault("wipe tikv1"), "kill tikv0"],
        advice=["start tikv0", 10, "replace tikv1"],
        when="without a quorum",
    ),
    Case("wrong-data-dir", [fault("wrong-data-dir tikv1")], ["act set-data-dir member=tikv1 path=data/tikv1", START]),
    Case("duplicate-store-address", [fault("wrong-data-dir tikv1")], advice=[HEAL]),
    Case(
        "not-its-data",
        [STOP, do.unmount("tikv1"), do.mount_foreign_files, TRY_START],
        advice=[do.mount("tikv1"), START],
        says=ASK,
    ),
    Case("newer-format", [STOP, do.shift_data_format(9), TRY_START], advice=[do.shift_data_format(-9), START]),
    Case("pd-data-lost", ["stop pd1", do.unmount("pd1"), do.attempt("start pd1"), 10], ["replace pd1"]),
    Case("pd-data-lost", [fault("wipe-pd pd --keeps pd1"), 10], advice=[HEAL], says=ASK, when="on a majority"),
    *(
        Case(cause, ["down", do.unmount(*lost), TRY_UP], advice=["down", do.mount(*lost), "up"], when="with a new PD")
        for cause, lost in (("pd-data-lost", PDS), ("cluster-id-mismatch", PDS), ("foreign-cluster", PDS + STORES))
    ),
]
MEMBERSHIP = [
    Case(
        "too-few-stores", [setting("replication.max-replicas", 3)], ["act add-stores tikv=3"], tikv=2, when="with two"
    ),
    Case("too-few-stores", [setting("replication.max-replicas", 5)], ["act add-stores tikv=5"]),
    Case(
        "store-offline",
        [setting("schedule.replica-schedule-limit", 0), "act add-stores tikv=4", 15, REMOVE],
        ["act set *replica-schedule-limit value=64"],
        advice=[60, "act forget member=tikv1 --yes"],
        says=ASK,
    ),
    *(
        Case(
            "store-tombstone",
            ["act add-stores tikv=4", 15, REMOVE, 60, *then],
            advice=["act forget member=tikv1 --yes"],
            says=ASK,
            when=when,
        )
        for when, then in {"running": [], "stopped": [STOP], "restarted": [STOP, TRY_START, 5]}.items()
    ),
    Case("pd-removed", ["act pd-send method=DELETE path=/members/name/pd1 --yes"], advice=["replace pd1"], says=ASK),
]
LINKS_AND_DISKS = [
    Case("link-cut", [fault("cut tikv1 --peer tikv0")], advice=[HEAL]),
    Case(
        "link-cut",
        [do.lead_from("tikv1"), fault("cut tikv1 --peer clients")],
        ["act evict-leaders member=tikv1"],
        [HEAL],
        when="from clients",
    ),
    Case("link-cut", [fault("cut tikv1 --peer $leader"), 30], ["act transfer-pd-leader *"], [HEAL], when="from PD"),
    Case("link-slow", [fault("latency $leader --delay-ms 250")], ["act transfer-pd-leader *"], [HEAL]),
    Case("not-serving", [fault("cut tikv1 --peer clients")], advice=[HEAL], says="firewall"),
    Case("store-disconnected", CUT_FROM_PD, advice=[HEAL]),
    Case("store-down", CUT_FROM_PD, advice=[HEAL], pd_config=SOON_DOWN),
    Case("pd-no-leader", [fault("cut pd0 --peer members"), fault("cut pd1 --peer pd2")], advice=[HEAL]),
    Case("pd-leader-unreachable", [fault("cut $follower --peer $leader --direction from")], advice=[HEAL]),
    Case("replica-behind", [do.lead_from("tikv0"), do.drop_raft_messages], advice=[do.unpatch]),
    Case(
        "slow-disk",
        [do.lead_from("tikv1"), WRITES, fault("slow-disk tikv1")],
        ["act evict-leaders member=tikv1"],
        [HEAL],
    ),
    Case("slow-disk", [WRITES, *each(fault("slow-disk {}"), STORES[:2])], advice=[HEAL], when="on two stores"),
    Case(
        "slow-requests",
        [do.lead_from("tikv0"), WRITES, *each(fault("latency tikv0 --peer {} --delay-ms 300"), STORES[1:])],
        advice=[HEAL],
    ),
    Case("clock-jump", [fault("clock-ahead $leader --ahead-s 90")], advice=[HEAL], says="NTP"),
    Case("clock-drift", [do.shift_clock], advice=[do.unpatch], says="NTP"),
    Case("machine-slept", [fault("cut tikv1 --peer clients --for 40s"), do.suspend_soon], wait_s=8),
    Case("diagnosis-incomplete", [do.block_metrics], advice=[do.unpatch], says="proxy"),
    Case("critical-error", [do.export(metrics.CRITICAL_ERRORS, 1)], advice=["restart tikv1"]),
]
SPACE = [
    Case("disk-full", each(fault("low-space {} --left-mb 1")), advice=each("act grow-disk member={}")),
    Case(
        "low-space",
        [fault("old-logs tikv1 --left-mb 130")],
        advice=["act delete-files member=tikv1 pattern=logs/* --yes"],
        tikv_config={"raftstore.capacity": "960MB"},
    ),
    Case(
        "pd-quota-full",
        [fault("job app --into etcd --keys 1 --value-bytes 64KiB --rate 20"), 10],
        advice=[STOP_JOB, "act etcd-compact --yes", *each("act etcd-defragment member={}", PDS), "act etcd-disarm"],
        says=ASK,
        pd_config={"quota-backend-bytes": "2MiB"},
    ),
    Case("safe-point-held", [fault("safe-point feed --behind-s 72h")], advice=[HEAL], says=ASK),
    Case(
        "gc-off",
        [fault("job app --keys 4 --value-bytes 256KiB"), 15, STOP_JOB, fault("low-space tikv1 --left-mb 34")],
        advice=["act run-gc --yes"],
        says=ASK,
        tikv_config=SMALL_DISKS,
    ),
]
SCHEDULING = [
    Case("repair-off", [setting("schedule.replica-schedule-limit", 0)], ["act set *replica-schedule-limit value=64"]),
    *(
        Case("repair-off", [setting(name, wrong)], [f"act set setting={name} value={usual}"], says=ASK, when=name)
        for name, wrong, usual in (
            ("schedule.scheduler-max-waiting-operator", 0, 5),
            ("schedule.patrol-region-interval", "1m", "10ms"),
            ("schedule.max-store-down-time", "48h", "30m"),
        )
    ),
    *(
        Case(cause, [pause_checker(name), *more], [f"act pd-send */checker/{name} *"], says=ASK, when=f"{name} paused")
        for cause, name, more in (("repair-off", "rule", []), ("merge-off", "merge", [do.split(40)]))
    ),
    Case(
        "repair-off",
        [setting("schedule.enable-make-up-replica", "false")],
        ["act set *enable-make-up-replica value=true"],
        when="without placement rules",
        pd_config={"replication.enable-placement-rules": False},
    ),
    Case("repair-off", [IMPORT], ["act pd-send *ttlSecond=0*"], says=ASK, when="for a limited time"),
    Case("balance-off", [*labels("zone", "abc"), REJECT_LEADERS], ["act pd-send */label-property *"], when="by label"),
    Case("balance-off", [DENY_SCHEDULING], ["act pd-send method=DELETE */rule/import *"], when="by region label"),
    Case(
        "region-oversized",
        [],
        ["act split-region *"],
        [*each("act edit-config member={} setting=emulator.nominal-region-size value=96MB --yes"), *each("restart {}")],
        when="by its nominal size, which a split does not halve",
        tikv_config={"emulator.nominal-region-size": "1200MB"},
    ),
    Case("balance-off", [setting("schedule.leader-schedule-limit", 0)], ["act set *leader-schedule-limit value=4"]),
    Case(
        "balance-off",
        [
            "act remove-scheduler scheduler=balance-leader-scheduler",
            """act pd-send method=POST path=/schedulers/balance-region-scheduler 'body={"delay": 9999}' --yes""",
        ],
        ["act add-scheduler scheduler=balance-leader-scheduler", "act pd-send */balance-region-scheduler *"],
        when="without schedulers",
    ),
    Case("merge-off", [setting("schedule.merge-schedule-limit", 0), do.split(40)], ["act set * value=8"]),
    Case("leaders-evicted", ["act evict-leaders member=tikv1"], ["act remove-scheduler *-scheduler-[0-9]*"], says=ASK),
    Case(
        "leader-weight",
        [do.split(16), """act pd-send method=POST path=/store/<tikv1>/weight 'body={"leader":99,"region":1}' --yes"""],
        ["act pd-send */weight *"],
        says=ASK,
        pd_config={"schedule.tolerant-size-ratio": 1.0},
    ),
    Case("labels-ignored", [*labels("host", "1234"), *labels("zone", "aabc")], ["act set * value=zone,host*"], tikv=4),
    Case(
        "no-store-fits",
        [
            *labels("zone", "abca"),
            *each(setting("replication.{}", "zone"), ("location-labels", "isolation-level")),
            fault("host-down tikv1"),
        ],
        advice=[HEAL],
        tikv=4,
    ),
    Case("settings-differ", [ENTRY_SIZE.format("4MiB")], advice=[ENTRY_SIZE.format("8MiB")], says=ASK),
    Case(
        "versions-differ",
        [do.install_version("8.5.99"), "restart tikv1"],
        advice=each("restart {}", STORES[::2]),
        says=ASK,
    ),
]
APPLICATIONS = [
    Case("locks-left", [fault("lock-left orders:")], advice=["act end-transactions --yes"], says=ASK),
    Case("long-transaction", [fault("batch orders: --ttl-s 20")], advice=[HEAL], says="wait"),
    Case(
        "resolved-ts-stuck",
        [do.export(metrics.RESOLVED_TS_GAP, 7_200_000), do.export(metrics.RESOLVED_TS_REGION, 2)],
        advice=[do.unpatch],
        says=ASK,
    ),
    Case("hot-key", [fault("job app --keys 1 --clients 6 --rate 6")], advice=[STOP_JOB], says=ASK),
    Case(
        "entry-too-large",
        [fault("job app --value-bytes 200000 --rate 1")],
        advice=[STOP_JOB],
        says=ASK,
        tikv_config={"raftstore.raft-entry-max-size": "128KB"},
    ),
    Case("hot-region", [do.split(2), HEAVY_WRITES], ["act split-region *"], tikv_config=QUOTA, afterwards=[STOP_JOB]),
    Case("store-overloaded", [HEAVY_WRITES], advice=[STOP_JOB], tikv_config=QUOTA),
    Case(
        "write-stall",
        [fault("job app --keys 64 --clients 4 --rate 8 --value-bytes 25000")],
        advice=each("act set-store-config member={} setting=rocksdb.rate-bytes-per-sec value=100MB --yes"),
        tikv_config={"rocksdb.rate-bytes-per-sec": "48KB", "rocksdb.defaultcf.write-buffer-size": "64KB"},
    ),
]
ATTACHED = [
    replace(case, provoke=[do.attach, *case.provoke], when=f"attached {case.when}")
    for case in (
        Case("tiflash-down", [do.register_tiflash, 30], advice=[do.start_tiflash], says="on its host"),
        Case("pd-down", ["kill pd1"], advice=["start pd1"], says="log on its host"),
        Case("store-down", ["kill tikv1"], advice=[START], says="log on its host"),
        Case("store-down", ["pause tikv1", 30], advice=["resume tikv1"], says="suspended", when="frozen"),
        Case("store-disconnected", CUT_FROM_PD, advice=[HEAL], says="connection to the PD leader"),
        Case("recent-restart", [400, "kill tikv1", START], advice=[1800], says="dmesg"),
        Case(
            "region-quorum-lost",
            [*each("pause {}", STORES[:2]), 30],
            advice=each("resume {}", STORES[:2]),
            says=ASK,
            when="frozen",
        ),
        Case("pd-quorum-lost", each("kill {}", PDS[:2]), advice=each("start {}", PDS[:2]), says=ASK),
        Case("region-quorum-lost", each("kill {}", STORES[:2]), advice=each("start {}", STORES[:2]), says=ASK),
        Case("too-few-stores", [setting("replication.max-replicas", 3)], advice=["act add-stores tikv=3"], tikv=2),
        Case(
            "addresses-unreachable",
            [do.map_store_to_port(1)],
            advice=[do.map_store_to_port(20160)],
            says="--map-address",
        ),
        *(
            case
            for case in (*SPACE, *LINKS_AND_DISKS)
            if case.cause in ("pd-quota-full", "safe-point-held", "clock-jump")
        ),
    )
]
CASES = [*EXITS, *DATA, *MEMBERSHIP, *LINKS_AND_DISKS, *SPACE, *SCHEDULING, *APPLICATIONS, *ATTACHED]

NOT_PROVOKED = {
    **dict.fromkeys(
        ("missing-image", "unbound-claim", "unschedulable", "pod-rejected", "limit-unsupported", "volume-not-writable"),
        "needs Kubernetes; test_kubernetes.py follows the fix",
    ),
    "crash-loop": "needs Kubernetes; test_kubernetes.py brings it about, and its fix only starts the member",
    "stores-uneven": "PD must fail to balance for no known reason; the fix only says what to read",
    "safe-point-ahead": "it drops old versions, and the fix is to wait",
    "removed": "needs Docker; test_compose_failures.py follows the fix",
}
