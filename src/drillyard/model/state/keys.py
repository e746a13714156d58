"""The table of state keys. The reader, the validator, the grader's sentences and the manual all derive from it.

Build a key with `keys.LEADER_WEIGHT.of("tikv1")`, and parse one with `.match(key)`. A test rejects keys that are
written out anywhere else. If a key fits several entries, it belongs to the first.
"""

from __future__ import annotations

from drillyard.model.state.entry import FixedKey, KeyKind, NamedKey, PairKey, StatePart, When, Wording
from drillyard.model.tape import BY_HEALING, BY_REPAIR, BY_TIME, CLOSED, IN_EFFECT, OPENED

# ---- Members and their settings ----

MEMBER = NamedKey(
    "member.NAME",
    KeyKind.SETTING,
    StatePart.MEMBERS,
    When.EVERY_POLL,
    about="The state of the member's process",
    values="`running`, `starting`, `paused`, `stopped`, `exited` or `not started`",
    wording=Wording("{}", absent="absent from the cluster", values={"exited": "down after a crash"}),
)
STORE_STATE = NamedKey(
    "store.NAME.state",
    KeyKind.SETTING,
    StatePart.STORES,
    When.EVERY_POLL,
    about="Whether the store is in use, being removed or removed",
    values="`Up`, `Offline` or `Tombstone`",
    wording=Wording("{}'s store", absent="unlisted"),
)
STORE_ID = NamedKey(
    "store.NAME.id",
    KeyKind.SETTING,
    StatePart.STORES,
    When.EVERY_POLL,
    about="The store's ID",
    values="A number",
    wording=Wording("{}'s store ID"),
)
STORE_LABELS = NamedKey(
    "store.NAME.labels",
    KeyKind.SETTING,
    StatePart.STORES,
    When.EVERY_POLL,
    about="The store's labels in PD",
    values="A sorted list such as `host=h1,zone=a`, or `none`",
    wording=Wording("{}'s label set", values={"none": "empty"}),
)
LEADER_WEIGHT = NamedKey(
    "store.NAME.leader-weight",
    KeyKind.SETTING,
    StatePart.STORES,
    When.EVERY_POLL,
    about="The store's weight when PD balances leaders",
    values="A number",
    wording=Wording("{}'s leader weight"),
)
REGION_WEIGHT = NamedKey(
    "store.NAME.region-weight",
    KeyKind.SETTING,
    StatePart.STORES,
    When.EVERY_POLL,
    about="The store's weight when PD balances regions",
    values="A number",
    wording=Wording("{}'s region weight"),
)
STORE_LIMIT = NamedKey(
    "store.NAME.limit",
    KeyKind.SETTING,
    StatePart.PD_CONFIG,
    When.FULL_READ,
    about="How fast PD may add replicas to the store, and remove them",
    values="JSON",
    wording=Wording("{}'s store limit"),
)
PD_MEMBER = NamedKey(
    "pd-member.NAME",
    KeyKind.SETTING,
    StatePart.PD_MEMBERS,
    When.EVERY_POLL,
    about="The PD member's leader priority",
    values="`priority N`",
    wording=Wording("the PD member {}", absent="unlisted"),
)
MEMBER_CONFIG = PairKey(
    "member-config.NAME.KEY",
    KeyKind.SETTING,
    StatePart.MEMBER_CONFIG,
    When.FULL_READ,
    about="A setting of the running member",
    values="As configured",
    wording=Wording("the running value of {1} on {0}"),
)
CONFIG_FILE = PairKey(
    "config-file.NAME.KEY",
    KeyKind.SETTING,
    StatePart.CONFIG_FILES,
    When.EVERY_POLL,
    about="A setting in the member's configuration file",
    values="As configured",
    wording=Wording("the setting {1} in {0}'s config file"),
)

# ---- The jobs of shifts and episodes ----

JOB_SETTING = PairKey(
    "job.NAME.KEY",
    KeyKind.SETTING,
    StatePart.JOBS,
    When.EVERY_POLL,
    about="In a shift or an episode, a setting of an application or a scheduled job",
    values="As configured",
    wording=Wording("the setting {1} of the job {0}"),
)
SERVED = NamedKey(
    "served.NAME",
    KeyKind.FACT,
    StatePart.TAPE,
    When.FROM_TAPE,
    about="In a shift or an episode, whether the application gets the service that its terms state",
    values="`yes` or `no`",
    wording=Wording("the application {}", values={"yes": "served", "no": "not served"}),
)

# ---- PD's settings ----

PD_CONFIG = NamedKey(
    "config.KEY",
    KeyKind.SETTING,
    StatePart.PD_CONFIG,
    When.FULL_READ,
    about="A PD setting, such as `config.schedule.leader-schedule-limit` or `config.cluster-version`",
    values="As configured",
    wording=Wording("the PD setting {}"),
)
TEMPORARY_CONFIG = NamedKey(
    "temporary.KEY",
    KeyKind.SETTING,
    StatePart.TEMPORARY_CONFIG,
    When.FULL_READ,
    about="A PD setting that was set with `ttlSecond`",
    values="As configured",
    wording=Wording("the temporary PD setting {}"),
)
LEADER_EVICTION = NamedKey(
    "scheduler.evict-leader-scheduler.NAME",
    KeyKind.SETTING,
    StatePart.SCHEDULERS,
    When.FULL_READ,
    about="The eviction of the store's leaders",
    values="`on` or `paused`",
    wording=Wording("the leader eviction from {}", absent="off"),
)
LEADER_GRANT = NamedKey(
    "scheduler.grant-leader-scheduler.NAME",
    KeyKind.SETTING,
    StatePart.SCHEDULERS,
    When.FULL_READ,
    about="The pinning of all leaders to the store",
    values="`on` or `paused`",
    wording=Wording("PD's grant-leader-scheduler for {}", absent="off"),
)
STORE_SCHEDULER = PairKey(
    "scheduler.SCHEDULER.NAME",
    KeyKind.SETTING,
    StatePart.SCHEDULERS,
    When.FULL_READ,
    about="A scheduler that applies to one store. This is the general form of the two keys above",
    values="`on` or `paused`",
    wording=Wording("PD's {} for {}", absent="off"),
)
SCHEDULER = NamedKey(
    "scheduler.SCHEDULER",
    KeyKind.SETTING,
    StatePart.SCHEDULERS,
    When.FULL_READ,
    about="A scheduler, such as `scheduler.balance-region-scheduler`",
    values="`on` or `paused`",
    wording=Wording("PD's {}", absent="off"),
)
SCHEDULER_CONFIG = PairKey(
    "scheduler-config.SCHEDULER.KEY",
    KeyKind.SETTING,
    StatePart.BALANCERS,
    When.FULL_READ,
    about="A setting of `balance-leader-scheduler` or `balance-hot-region-scheduler`",
    values="As configured",
    wording=Wording("the {1} setting of PD's {0}"),
)
CHECKER = NamedKey(
    "checker.CHECKER",
    KeyKind.SETTING,
    StatePart.CHECKERS,
    When.FULL_READ,
    about="One of PD's checkers, such as `checker.merge`",
    values="`on` or `paused`",
    wording=Wording("PD's {} checker"),
)
RULE = PairKey(
    "rule.GROUP.ID",
    KeyKind.SETTING,
    StatePart.RULES,
    When.FULL_READ,
    about="A placement rule, such as `rule.pd.default`",
    values="JSON",
    wording=Wording("the placement rule {}/{}"),
)
RULE_GROUP = NamedKey(
    "rule-group.ID",
    KeyKind.SETTING,
    StatePart.RULES,
    When.FULL_READ,
    about="A placement rule group that has settings of its own",
    values="JSON",
    wording=Wording("the placement rule group {}"),
)
REGION_LABEL = NamedKey(
    "region-label.ID",
    KeyKind.SETTING,
    StatePart.RULES,
    When.FULL_READ,
    about="A region label rule",
    values="JSON",
    wording=Wording("the region label rule {}"),
)
GC_SAFE_POINT = FixedKey(
    "safe-point",
    KeyKind.SETTING,
    StatePart.SAFE_POINTS,
    When.FULL_READ,
    about="The GC safe point",
    values="A timestamp",
    wording=Wording("the GC safe point"),
)
SERVICE_SAFE_POINT = NamedKey(
    "safe-point.SERVICE",
    KeyKind.SETTING,
    StatePart.SAFE_POINTS,
    When.FULL_READ,
    about="The service's GC safe point",
    values="A timestamp",
    wording=Wording("the GC safe point of the service {}"),
)
RESOURCE_GROUP = PairKey(
    "resource-group.GROUP.KEY",
    KeyKind.SETTING,
    StatePart.RESOURCE_GROUPS,
    When.FULL_READ,
    about="A setting of the resource group",
    values="As configured",
    wording=Wording("the {1} setting of the resource group {0}"),
)
RESOURCE_CONTROLLER = NamedKey(
    "resource-controller.KEY",
    KeyKind.SETTING,
    StatePart.RESOURCE_GROUPS,
    When.FULL_READ,
    about="A setting of the resource controller",
    values="As configured",
    wording=Wording("the resource controller setting {}"),
)
KEYSPACE_STATE = NamedKey(
    "keyspace.KEYSPACE.state",
    KeyKind.SETTING,
    StatePart.KEYSPACES,
    When.FULL_READ,
    about="The keyspace's state",
    values="`ENABLED`, `DISABLED`, `ARCHIVED` or `TOMBSTONE`",
    wording=Wording("the keyspace {}", absent="unlisted"),
)
KEYSPACE_CONFIG = PairKey(
    "keyspace.KEYSPACE.config.KEY",
    KeyKind.SETTING,
    StatePart.KEYSPACES,
    When.FULL_READ,
    about="A setting of the keyspace",
    values="As configured",
    wording=Wording("the {1} setting of the keyspace {0}"),
)
MIDDLEWARE = NamedKey(
    "service-middleware.KEY",
    KeyKind.SETTING,
    StatePart.MIDDLEWARE,
    When.FULL_READ,
    about="A setting of PD's audit log or rate limits",
    values="As configured",
    wording=Wording("the PD middleware setting {}"),
)

# ---- Facts about members ----

STORE_STATUS = NamedKey(
    "status.NAME",
    KeyKind.FACT,
    StatePart.STORES,
    When.EVERY_POLL,
    about="The store's status in PD",
    values="`Up`, `Disconnected`, `Down`, `Offline` or `Tombstone`",
    wording=Wording("{}'s status in PD", absent="unlisted"),
)
LEADERS = NamedKey(
    "leaders.NAME",
    KeyKind.FACT,
    StatePart.STORES,
    When.EVERY_POLL,
    about="The store's leader count in PD",
    values="A number",
    wording=Wording("{}'s leader count", absent="unlisted"),
)
REGIONS = NamedKey(
    "regions.NAME",
    KeyKind.FACT,
    StatePart.STORES,
    When.EVERY_POLL,
    about="The store's region count in PD",
    values="A number",
    wording=Wording("{}'s region count", absent="unlisted"),
)
STORES_UP = FixedKey(
    "stores-up",
    KeyKind.FACT,
    StatePart.STORES,
    When.EVERY_POLL,
    about="How many stores are up",
    values="A number",
    wording=Wording("the number of stores in the Up state"),
)
ZONE = NamedKey(
    "zone.NAME",
    KeyKind.FACT,
    StatePart.STORES,
    When.IF_USED,
    about="The store's `zone` label in PD",
    values="The label's value",
    wording=Wording("{}'s zone"),
)
FREE_SPACE = NamedKey(
    "free.NAME",
    KeyKind.FACT,
    StatePart.STORES,
    When.IF_USED,
    about="The store's free space",
    values="A percentage",
    wording=Wording("{}'s free disk space", unit=" %"),
)
SIZE_GAP = FixedKey(
    "size-gap",
    KeyKind.FACT,
    StatePart.STORES,
    When.IF_USED,
    about="The difference in total region size between the fullest and emptiest stores",
    values="A number of MiB",
    wording=Wording("the size gap between the fullest and the emptiest store", unit=" MiB"),
)
PD_LEADER = FixedKey(
    "pd-leader",
    KeyKind.FACT,
    StatePart.PD_MEMBERS,
    When.EVERY_POLL,
    about="The PD leader",
    values="A member's name",
    wording=Wording("the PD leader"),
)
PD_ID = NamedKey(
    "pd-id.NAME",
    KeyKind.FACT,
    StatePart.PD_MEMBERS,
    When.EVERY_POLL,
    about="The PD member's ID",
    values="A number",
    wording=Wording("{}'s member ID"),
)
STARTS = FixedKey(
    "starts",
    KeyKind.FACT,
    StatePart.STARTS,
    When.IF_USED,
    about="How many times members have been started in total, including when the cluster was created",
    values="A number",
    wording=Wording("the total number of member starts"),
)

# ---- Facts that cost a request each ----

REGION_COUNT = FixedKey(
    "region-count",
    KeyKind.FACT,
    StatePart.PD_QUERIES,
    When.IF_USED,
    about="The total number of regions",
    values="A number",
    wording=Wording("the number of regions"),
)
REGION_CHECK = NamedKey(
    "check.KIND",
    KeyKind.FACT,
    StatePart.PD_QUERIES,
    When.IF_USED,
    about="How many regions PD's `regions/check/KIND` endpoint lists. An example is `check.miss-peer`",
    values="A number",
    wording=Wording(
        "the number of regions flagged by PD's {} check",
        special_subjects={
            "check.miss-peer": "the number of regions with a missing replica",
            "check.KIND-peer": "the number of regions with {} replicas",
        },
    ),
)
MAJORITY = NamedKey(
    "majority.LABEL",
    KeyKind.FACT,
    StatePart.PD_QUERIES,
    When.IF_USED,
    about="How many regions have most of their replicas in one location, such as one zone for `majority.zone`",
    values="A number",
    wording=Wording("the number of regions whose replica majority shares one {}"),
)
SPREAD_BY = NamedKey(
    "spread-by.LABEL",
    KeyKind.FACT,
    StatePart.PD_QUERIES,
    When.IF_USED,
    about="Whether the default placement rule spreads replicas by this label",
    values="`yes` or `no`",
    wording=Wording("PD's spreading of replicas by {}", values={"yes": "on", "no": "off"}),
)
REGION_OF = NamedKey(
    "region-of.KEY",
    KeyKind.FACT,
    StatePart.PD_QUERIES,
    When.IF_USED,
    about="The ID of the region that contains the key, in PD's key order",
    values="A number",
    wording=Wording("the ID of the region that holds the key {}"),
)
GC_AGE = FixedKey(
    "gc-age-min",
    KeyKind.FACT,
    StatePart.PD_QUERIES,
    When.IF_USED,
    about="The age of the GC safe point",
    values="A number of minutes",
    wording=Wording("the age of the GC safe point", unit=" min"),
)
CLUSTER_ID = FixedKey(
    "cluster-id",
    KeyKind.FACT,
    StatePart.PD_QUERIES,
    When.IF_USED,
    about="The cluster ID before any fault",
    values="A number",
    wording=Wording("the cluster ID"),
)
NEW_IDS = FixedKey(
    "new-ids",
    KeyKind.FACT,
    StatePart.PD_QUERIES,
    When.IF_USED,
    about="Whether PD's next ID is above all region and peer IDs",
    values="`unused` if it is, otherwise `used`",
    wording=Wording(
        "PD's next ID", values={"used": "within the range already in use", "unused": "above the range already in use"}
    ),
)

# ---- Facts that are derived from the tape ----

READY = FixedKey(
    "ready",
    KeyKind.FACT,
    StatePart.TAPE,
    When.FROM_TAPE,
    about="Whether all health checks pass. They run every 3 s",
    values="`yes` or `no`",
    wording=Wording("the cluster", absent="unchecked", values={"yes": "healthy", "no": "unhealthy"}),
)
FAULT = PairKey(
    "fault.KIND.TARGET",
    KeyKind.FACT,
    StatePart.TAPE,
    When.FROM_TAPE,
    about="The state of a fault that the drill injected",
    values="`in effect`, `ended by time`, `ended by repair` or `ended by operator` (with `fault heal`)",
    wording=Wording(
        "the {} fault on {}",
        absent="not injected",
        values={
            IN_EFFECT: "active",
            f"ended by {BY_TIME}": "left to end on its own",
            f"ended by {BY_REPAIR}": "ended by the operator",
            f"ended by {BY_HEALING}": "turned off with `fault heal`",
        },
        special_subjects={
            "fault.batch.TARGET": "the batch transaction on {}",
            "fault.lock-left.TARGET": "the abandoned transaction on {}",
            "fault.job.TARGET": "the job {}",
        },
    ),
)
ALERT = NamedKey(
    "page.KEY",
    KeyKind.FACT,
    StatePart.TAPE,
    When.FROM_TAPE,
    about="The alert's state",
    values="`opened` or `closed`",
    wording=Wording('the alert "{}"', absent="inactive", values={OPENED: "firing", CLOSED: "cleared"}),
)

# ---- Keys and globs that several modules refer to ----

DEFAULT_RULE = RULE.of("pd", "default")
MAX_REPLICAS = PD_CONFIG.of("replication.max-replicas")
STORE_KEYS = (STORE_STATE, STORE_ID, STORE_LABELS, LEADER_WEIGHT, REGION_WEIGHT, STORE_LIMIT)

# Each of these globs spans several entries.
ANY_WEIGHT = "store.*-weight"
ANY_SCHEDULER_SETTING = "scheduler*"
ANY_KEYSPACE_SETTING = "keyspace.*"
ANY_RULE_SETTING = "rule*"
ANY_RESOURCE_SETTING = "resource-*"
