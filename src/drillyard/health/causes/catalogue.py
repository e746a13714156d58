"""Every cause, with what it means. `verify` names them, and each can be the diagnosis in a drill."""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.health.causes.exit_diagnosis import OUT_OF_MEMORY
from drillyard.health.causes.exit_rules import END_RULES
from drillyard.health.causes.state_rules import CERTIFICATE, STATE_RULES

EVICTED = "leaders-evicted"
WITH_OPEN_GATES = {  # the cluster can be ready; `warning_rules` finds some of them
    EVICTED: "A scheduler keeps region leaders away from a store that is well.",
    "balance-off": "A limit, pause, scheduler, rule or label in PD keeps leaders or regions uneven, and no other cause "
    "names it. It needs no subject.",
    "entry-too-large": "A job writes more at once than a store takes in one Raft entry.",
    "false-alarm": "The alert is wrong: what it says is not so, and was not so lately.",
    "gc-off": "Nobody moves the GC safe point, so old versions fill the disks. It needs no subject.",
    "bulk-import": "A job writes more live data than the disks hold.",
    "hot-region": "One region gets more load than the store that leads it can serve. It needs no subject.",
    "leader-weight": "A store's weight draws more leaders to it than it can serve.",
    "merge-off": "A setting keeps PD from merging many small regions. It needs no subject.",
    "safe-point-dead": "The safe point of a service that is gone holds GC back. It is not renewed.",
    "safe-point-live": "The safe point of a service that still runs holds GC back. The service renews it.",
    "sizes-differ": "Stores have different numbers of regions, because regions differ in size. It needs no subject.",
    "write-stall": "Compaction is slower than the writes, so stores refuse writes as busy. It needs no subject.",
    "hot-key": "Many clients of a job update the same key, so their transactions conflict.",
    "labels-ignored": "PD ignores labels, so it puts replicas on stores that fail together. It needs no subject.",
    "link-slow": "Messages between members, or to clients, are late.",
    "locks-left": "A transaction of a client that is gone still locks keys. Its time to live does not grow.",
    "long-transaction": "A transaction of a client that still runs locks keys. The client renews its time to live.",
}
OF_DUPLICATE_ADDRESS = {  # the cause of the closed gate is their symptom
    "data-lost": "A store's disk is empty or gone: its old data is in none of its directories.",
    "wrong-data-dir": "A store was started with another data path. Its old directory is whole.",
}
OF_THE_SETUP = {  # `verify` sees only their symptom
    "host-down": "A member's host does not answer, so the member cannot be started.",
    "no-store-fits": "Lost replicas stay lost: no store has the labels that PD demands. It needs no subject.",
    "repair-off": "A setting keeps PD from replacing lost replicas. It needs no subject.",
}
WIDER = {  # as a diagnosis these mean more than what `verify` recognises
    "low-space": "A store's disk is so full that PD places nothing there, or that it refuses writes.",
    "store-tombstone": "A store was removed from the cluster for good, and is still a member or still monitored.",
    "slow-disk": "A member's disk syncs slowly or not at all, whether or not a gate is closed.",
    "too-few-stores": "There are fewer stores than replicas of a region, or a requested change would leave fewer.",
}

# In the order of precedence. Of two rules with one name, the one about exits has the wider meaning.
OF_VERIFY: Mapping[str, str] = {
    CERTIFICATE.name: CERTIFICATE.meaning,
    OUT_OF_MEMORY: "The kernel killed a member because it used too much memory.",
    **{rule.name: rule.meaning for rule in END_RULES},
    **{rule.name: rule.meaning for rule in STATE_RULES if rule.name not in {one.name for one in END_RULES}},
}
# No drill brings these about, so an operator is not offered them.
NO_DIAGNOSIS = ("pd-down", "tiflash-down", "missing-image", "unbound-claim", "unschedulable", "crash-loop")
CAUSES: Mapping[str, str] = {
    **{name: meaning for name, meaning in OF_VERIFY.items() if name not in NO_DIAGNOSIS},
    **WIDER,
    **WITH_OPEN_GATES,
    **OF_DUPLICATE_ADDRESS,
    **OF_THE_SETUP,
}
