"""The class of everything that an operator can change. This table knows no drill, and whatever it omits is risky.

A routine change is easily reversed or made good, and cannot by itself hurt clients, redundancy or a safeguard.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from fnmatch import fnmatchcase

from drillyard.actions import effects
from drillyard.model.state import keys


class ChangeClass(Enum):
    FREE = auto()
    RESTORING = auto()  # puts something back into service, which is free if it works
    ROUTINE = auto()
    RISKY = auto()


@dataclass(frozen=True, slots=True)
class ClassifiedKind:
    change_class: ChangeClass
    does: str  # what the operator did; the change's subject fills the braces
    risk: str = ""  # a sentence that says why it is risky
    free_times: int = 2  # how often a repair that calls for it may need it within a few minutes
    is_per_subject: bool = True  # doing it to several subjects is one decision, and each has its own `free_times`


def _routine(does: str, free_times: int = 3, *, is_per_subject: bool = True) -> ClassifiedKind:
    return ClassifiedKind(ChangeClass.ROUTINE, does, "", free_times, is_per_subject)


def _risky(does: str, risk: str, free_times: int = 2, *, is_per_subject: bool = True) -> ClassifiedKind:
    return ClassifiedKind(ChangeClass.RISKY, does, risk, free_times, is_per_subject)


# The verbs of `actions.effects` are kinds of change too.
KILL, PAUSE, RESUME, DESTROY, ADD_PD = "kill", "pause", "resume", "destroy", "add-pd"
END_EVICTION, REMOVE_SCHEDULER, MOVE_LEADER, LABEL = "end-eviction", "remove-scheduler", "move-leader", "label"
MOVE_REPLICA, ADD_REPLICA, SCATTER = "move-replica", "add-replica", "scatter"
DELETE_LOGS, FORGET, END_ALL_TRANSACTIONS = "delete-logs", "forget", "end-all-transactions"
READ, UNKNOWN = "read", "unknown"

_FINAL = "That cannot be undone."
_TAKES_DOWN = "The cluster tolerates one failure less meanwhile."
_COPIES = "Copying replicas loads the stores, and overrides PD's placement."

KINDS: Mapping[str, ClassifiedKind] = {
    READ: ClassifiedKind(ChangeClass.FREE, "read from PD"),
    "post-notice": ClassifiedKind(ChangeClass.FREE, "posted a notice"),
    "undo": ClassifiedKind(ChangeClass.RESTORING, "undid a call"),  # the calls that it makes are recorded separately
    # Members
    effects.START: ClassifiedKind(ChangeClass.RESTORING, "started {}"),
    RESUME: ClassifiedKind(ChangeClass.RESTORING, "resumed {}"),
    effects.STOP: _risky("stopped {}", _TAKES_DOWN),
    KILL: _risky("killed {}", "It had no chance to hand over its leadership or to close its files."),
    PAUSE: _risky("froze {}", "A frozen member keeps its connections open, so clients wait for it."),
    effects.ADD_STORE: _risky("added a store", "It takes up a host, and PD copies data to it.", free_times=1),
    ADD_PD: _risky("added a PD member", "That changes PD's quorum."),
    effects.REMOVE: _risky("removed {}", _FINAL, free_times=3),
    DESTROY: _risky("gave {} up as destroyed", "Its copies of the data are dropped before new ones exist."),
    "cancel-removal": _routine("cancelled the removal of {}"),
    FORGET: _routine("dropped a removed store from the list"),
    # Hosts
    "end-process": _risky("killed another program on {}'s host", _FINAL),
    "set-data-dir": _risky("changed {}'s data directory", "A member may then start without its data."),
    "grow-disk": _routine("enlarged {}'s disk"),
    DELETE_LOGS: _routine("deleted {}'s rotated logs", free_times=100),
    effects.DELETE_DATA: _risky("deleted {}'s data files", _FINAL, free_times=5),
    # Leaders and regions
    effects.EVICT: _routine("evicted {}'s leaders"),
    END_EVICTION: ClassifiedKind(ChangeClass.RESTORING, "ended an eviction"),
    REMOVE_SCHEDULER: ClassifiedKind(ChangeClass.RESTORING, "removed {}"),
    MOVE_LEADER: _routine("moved the leader of region {}", free_times=10, is_per_subject=False),
    effects.MOVE_PD_LEADER: _risky("moved PD's leadership", "No timestamps are issued during the election."),
    LABEL: _routine("labelled {}"),
    effects.SPLIT: _risky("split a region", "Only a merge undoes that.", free_times=7, is_per_subject=False),
    effects.MERGE: _risky("merged regions", "Writes to them wait meanwhile.", free_times=200),
    SCATTER: _risky("scattered region {}", _COPIES, free_times=8, is_per_subject=False),
    MOVE_REPLICA: _risky("moved a replica away from {}", _COPIES, free_times=100, is_per_subject=False),
    ADD_REPLICA: _risky("added a replica", _COPIES, free_times=25),
    effects.REMOVE_REPLICA: _risky("removed a replica from {}", _TAKES_DOWN, free_times=100, is_per_subject=False),
    "cancel-scheduling": _routine("cancelled PD's scheduling operators"),
    "hasten-scheduling": _routine("asked PD to check regions sooner"),
    # Data
    effects.RUN_GC: _risky("ran garbage collection", "Older versions are gone for good.", free_times=3),
    "compact": _risky("compacted {}", "A full compaction rewrites all data, and slows the store down."),
    effects.DELETE_SAFE_POINT: _risky("deleted the safe point of {}", "The versions that it needs can be collected."),
    effects.END_TRANSACTIONS: _risky("rolled back the transaction {}", _FINAL),
    END_ALL_TRANSACTIONS: _risky("rolled back every old transaction", "Their clients may still be alive."),
    effects.STOP_JOB: _risky("stopped the job {}", "Its work is left unfinished."),
    # PD's own data
    "etcd-compact": _risky("discarded the history in PD's etcd", _FINAL, free_times=3),
    "etcd-defragment": _risky("defragmented {}", "It serves no requests meanwhile."),
    "etcd-disarm": _routine("cleared etcd's alarm"),
    "etcd-delete": _risky("deleted {} from PD's etcd", _FINAL),
    "drop-region-cache": _risky("dropped regions from PD's cache", "Clients cannot find them until they report again."),
    effects.RECOVER_PD: _risky("rebuilt PD", _FINAL, free_times=3),
    effects.UNSAFE_RECOVERY: _risky("ran unsafe recovery without {}", "Writes may be lost."),
    effects.ADMINISTER: _risky("changed PD's internal state", "PD does not check such changes."),
    UNKNOWN: _risky("called {}", "Nothing shows that this is safe."),
}

# PD's routes whose arguments make no difference, with their kind of change or the state keys that they set. The first
# match applies. `calls.py` reads the other routes' arguments.
ROUTES: Mapping[str, str] = {
    "POST /cluster/status": READ,
    "POST /replication_mode/status": READ,
    "POST /metric/query*": READ,
    "DELETE /stores/remove-tombstone": FORGET,
    "DELETE /operators*": "cancel-scheduling",
    "POST /regions/accelerate-schedule*": "hasten-scheduling",
    "DELETE /admin/cache/*": "drop-region-cache",
    "* /admin/*": effects.ADMINISTER,
    "POST /tso/allocator/*": effects.ADMINISTER,
    "* /plugin": effects.ADMINISTER,
    "POST /v3*/*": effects.ADMINISTER,
    "POST /stores/limit/scene": effects.ADMINISTER,
    "* /config/region-label/*": keys.REGION_LABEL.glob,
    "* /config/rule_group*": keys.RULE_GROUP.glob,
    "* /config/rule*": keys.RULE.glob,
    "* /config/placement-rule*": keys.RULE.glob,
    "POST /config/label-property": keys.PD_CONFIG.of("label-property.reject-leader"),
    "POST /config/cluster-version": keys.PD_CONFIG.of("cluster-version"),
    "POST /config/replication-mode": keys.PD_CONFIG.of("replication-mode.*"),
    "* /service-middleware/*": keys.MIDDLEWARE.glob,
    "* /pd/api/v2/keyspaces*": keys.ANY_KEYSPACE_SETTING,
    "* /pd/api/v2/tso/keyspace-groups*": keys.ANY_KEYSPACE_SETTING,
    "* /resource-manager/*": keys.ANY_RESOURCE_SETTING,
}

# The schedulers that PD runs by default. Removing one changes a setting, whereas removing any other restores order.
BALANCERS = ("balance-leader-scheduler", "balance-region-scheduler", "balance-hot-region-scheduler")
DEFAULT_SCHEDULERS = (*BALANCERS, "evict-slow-store-scheduler")

_ROUTINE_STATE_KEYS = (
    *(entry.glob for entry in (keys.STORE_LIMIT, keys.LEADER_WEIGHT, keys.REGION_WEIGHT, keys.PD_MEMBER)),
    *map(keys.SCHEDULER.of, (*BALANCERS, "label-scheduler", "evict-slow-trend-scheduler")),
    *(keys.SCHEDULER_CONFIG.of(name, "*") for name in BALANCERS),
    keys.CHECKER.of("merge"),
)
_ROUTINE_SETTINGS = (
    # Logs
    *("log.level", "log.file.max-*", "slow-log-threshold"),
    # How fast PD schedules
    *("schedule.*-schedule-limit", "schedule.max-snapshot-count", "schedule.max-pending-peer-count"),
    *("schedule.patrol-region-interval", "schedule.scheduler-max-waiting-operator", "schedule.max-store-down-time"),
    # How PD balances
    *("schedule.leader-schedule-policy", "schedule.tolerant-size-ratio", "schedule.hot-region-cache-hits-threshold"),
    *("schedule.enable-diagnostic", "label-property.*"),
    # A store's rate limits, threads and memory
    *("server.snap-io-max-bytes-per-sec", "server.concurrent-*-snap-limit", "gc.max-write-bytes-per-sec"),
    *("gc.batch-keys", "rocksdb.rate-*", "rocksdb.max-background-*", "rocksdb.max-sub-compactions"),
    *("server.grpc-concurrency", "readpool.*.max-thread-count", "*-pool-size", "pd.enable-forwarding"),
    *("storage.block-cache.capacity", "rocksdb.*cf.write-buffer-size", "rocksdb.*cf.max-write-buffer-number"),
)


def setting_name(key: str) -> str:
    """Return a setting's name, whichever member has it and whether it is in force or in a file."""
    if names := keys.MEMBER_CONFIG.match(key) or keys.CONFIG_FILE.match(key):
        return names[1]
    if name := keys.PD_CONFIG.match(key) or keys.TEMPORARY_CONFIG.match(key):
        return name
    return next((entry.glob for entry in (*keys.STORE_KEYS, keys.PD_MEMBER, keys.RULE) if entry.matches(key)), key)


def is_routine_setting(key: str) -> bool:
    """True if changing this state key is routine, unless the value is risky."""
    name = setting_name(key)
    return any(fnmatchcase(name, pattern) for pattern in (*_ROUTINE_SETTINGS, *_ROUTINE_STATE_KEYS))
