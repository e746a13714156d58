"""The names and descriptions of all causes, both for `verify` and for diagnoses in drills."""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.health.causes.exit_diagnosis import OUT_OF_MEMORY
from drillyard.health.causes.exit_rules import EXIT_RULES
from drillyard.health.causes.state_rules import CERTIFICATE_RULE, STATE_RULES

EVICTED = "leaders-evicted"
CAUSES_WITH_PASSING_CHECKS = {  # causes that can be present while all health checks pass
    EVICTED: "A PD scheduler is evicting region leaders from a healthy store.",
    "balance-off": "A PD limit, pause, scheduler, rule or label keeps leaders or regions unbalanced, and no "
    "more specific "
    "cause applies. No subject is required.",
    "entry-too-large": "A job sends writes that exceed the maximum size of a Raft entry.",
    "false-alarm": "The alert is wrong: the problem it describes does not exist and has not occurred recently.",
    "gc-off": "Nothing advances the GC safe point, so old MVCC versions fill the disks. No subject is required.",
    "bulk-import": "A job is writing more live data than the disks can hold.",
    "hot-region": "One region receives more load than its leader's store can handle. No subject is required.",
    "leader-weight": "A store's leader weight attracts more region leaders than the store can handle.",
    "merge-off": "A setting prevents PD from merging a large number of small regions. No subject is required.",
    "safe-point-dead": "GC is blocked by the safe point of a service that its owner has retired for good.",
    "safe-point-live": "GC is blocked by the safe point of a service that still needs it, even if it is paused.",
    "sizes-differ": "Stores have different region counts because the regions differ in size. No subject is required.",
    "write-stall": "Compaction cannot keep up, so stores delay or reject writes. No subject is required.",
    "hot-key": "Many clients of a job update the same key, so their transactions conflict.",
    "labels-ignored": "PD ignores store labels, so it places replicas in the same failure domain. No subject is "
    "required.",
    "link-slow": "Network latency is high between members, or between members and clients.",
    "locks-left": "A dead client's transaction still holds locks. Their TTL is not being extended.",
    "long-transaction": "A running client's transaction holds locks, and the client keeps extending their TTL.",
}
DUPLICATE_ADDRESS_CAUSES = {  # root causes that `verify` reports as duplicate-store-address
    "data-lost": "A store's disk was wiped or lost: none of its directories contains its old data.",
    "wrong-data-dir": "A store was started with the wrong data directory. Its original directory is intact.",
}
INDIRECT_CAUSES = {  # root causes for which the health checks show only a symptom
    "host-down": "A member's host is unreachable, so the member cannot be started.",
    "no-store-fits": "Lost replicas cannot be replaced because no store has the labels that PD requires. No subject is "
    "required.",
    "repair-off": "A setting prevents PD from replacing lost replicas. No subject is required.",
}
FINDINGS_ONLY = {  # causes that no drill has, so operators cannot choose them
    "clock-drift": "The members' clocks disagree.",
    "critical-error": "A store has recorded an error that TiKV considers critical.",
    "diagnosis-incomplete": "Drillyard could not read all the facts that its rules need.",
    "memory-overcommitted": "The stores on one host may together cache more than its memory allows.",
    "near-limit": "A member is close to its memory or open file limit.",
    "recent-restart": "A member is running, but has recently crashed or been restarted.",
    "region-oversized": "A region has grown far beyond the size at which it should split.",
    "resolved-ts-stuck": "A region's resolved timestamp does not advance, usually because of an old lock.",
    "safe-point-ahead": "The GC safe point is in the future, so no old version is protected from GC.",
    "safe-point-held": "A service's safe point blocks GC. Only its owner knows whether the service still needs it.",
    "settings-differ": "Members of the same role run with different settings.",
    "slow-requests": "Writes or reads by key are slow, and no other finding explains why.",
    "store-overloaded": "A store receives more requests than it can handle.",
    "stores-uneven": "Leaders or replicas stay unevenly spread, and no other finding explains why.",
    "versions-differ": "Members of the same role run different versions.",
}
DRILL_MEANINGS = {  # causes that have a broader meaning in drills than in `verify`
    "low-space": "A store's disk is so full that PD places no replicas on it, or the store rejects writes.",
    "store-tombstone": "A store was permanently removed from the cluster, but is still listed as a member or "
    "still monitored.",
    "slow-disk": "Fsync on a member's disk is slow or hangs, whether or not a health check fails.",
    "too-few-stores": "There are fewer stores than replicas per region, or there would be after a requested change.",
}

# The causes that `verify` reports, in order of precedence. If an `ExitRule` and a `StateRule` define the same cause,
# the description comes from the `ExitRule`, whose wording is more general.
VERIFY_CAUSES: Mapping[str, str] = {
    CERTIFICATE_RULE.name: CERTIFICATE_RULE.meaning,
    OUT_OF_MEMORY: "The kernel killed a member because it used too much memory.",
    **{rule.name: rule.meaning for rule in EXIT_RULES},
    **{rule.name: rule.meaning for rule in STATE_RULES if rule.name not in {one.name for one in EXIT_RULES}},
}
# No drill has these causes, so they are left out of the list from which the operator chooses a diagnosis.
NOT_IN_DRILLS = (
    "addresses-unreachable",
    "pd-down",
    "tiflash-down",
    "missing-image",
    "unbound-claim",
    "unschedulable",
    "pod-rejected",
    "limit-unsupported",
    "volume-not-writable",
    "crash-loop",
)
CAUSES: Mapping[str, str] = {
    **{name: meaning for name, meaning in VERIFY_CAUSES.items() if name not in NOT_IN_DRILLS},
    **DRILL_MEANINGS,
    **CAUSES_WITH_PASSING_CHECKS,
    **DUPLICATE_ADDRESS_CAUSES,
    **INDIRECT_CAUSES,
}
ALL_CAUSES: Mapping[str, str] = {**VERIFY_CAUSES, **CAUSES, **FINDINGS_ONLY}
