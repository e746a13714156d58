"""Rules that diagnose a cause from the current state of the cluster.

The first matching rule wins, so root causes come before their symptoms. The order is: machine-wide problems, lost
quorums, exited or paused members, problems with running members, slow disks and cut links, and finally causes that
are inferred from timing alone.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from drillyard.health.causes import addresses, machine, members, processes, progress, quorums
from drillyard.health.causes.cause import NO_DATA_LOST, UNKNOWN, RuleMatch
from drillyard.health.causes.exit_rules import (
    FREE_SPACE_FIX,
    OPEN_FILES,
    OPEN_FILES_FIX,
    REMOVED_PD_FIX,
    REMOVED_STORE_FIX,
)
from drillyard.health.facts import DiagnosisInput
from drillyard.model.topology import Role


@dataclass(frozen=True, slots=True)
class StateRule:
    """A diagnosis rule: a cause, its detector function (the `sign` field) and its message templates.

    The templates can use these placeholders:

    - {who} lists the affected members, and {first} is the first of them.
    - {found} and {number} are details from the detector.
    - {option} is the command-line option that selects the cluster.
    - {revive} and {logs} are suggested commands.
    - Words such as {is} become singular or plural to match {who}.

    A symptom can have several root causes, and `fix` must be safe for all of them.
    """

    name: str
    meaning: str
    sign: Callable[[DiagnosisInput], RuleMatch | None]
    text: str
    data: str
    fix: str


WAIT_COMMAND = "`drillyard verify --wait{option}`"
_UNREACHABLE_FIX = (
    "check {logs}, and `dmesg` for an OOM kill; wait if it is still recovering, or else correct the error and "
    "{revive}; if the host is down, ask its owner whether it will return before you remove the member"
)
_NO_HEARTBEAT_FIX = (
    "check its connection to the PD leader, and whether its disk hangs ({logs}); PD marks it Up as soon as a "
    "heartbeat arrives"
)
CERTIFICATE_RULE = StateRule(
    "bad-certificate",
    "A member's TLS files are unreadable or do not match, or its certificate is rejected. The certificate "
    "may be expired, not yet valid, signed by a different CA, or issued for a different purpose or (on real "
    "servers) a different address.",
    members.detect_bad_certificate,
    "TLS fails for {who}: {found}",
    f"{NO_DATA_LOST}; existing connections keep working, but new ones fail",
    f"put valid files at these paths, start any members that exited, then run {WAIT_COMMAND}",
)
STATE_RULES: tuple[StateRule, ...] = (
    CERTIFICATE_RULE,
    StateRule(
        "machine-slept",
        "This machine was suspended for several seconds while Drillyard was waiting for the cluster.",
        machine.detect_system_sleep,
        "this machine or the Drillyard process was suspended for {found}",
        f"{NO_DATA_LOST}; leases and timeouts have expired, so the members will hold new elections",
        f"wait for the cluster to recover by itself: {WAIT_COMMAND}",
    ),
    StateRule(
        "clock-jump",
        "A clock has jumped: PD's timestamps or heartbeat times disagree with the current time, or this machine's "
        "clock was changed.",
        machine.detect_clock_jump,
        "a clock has jumped: {found}",
        "ordering is safe because timestamps never decrease; TTL expiry and GC may run early or late, and "
        "PD may misjudge which stores are alive",
        "synchronise the clocks (NTP) on this machine and the PD hosts; if PD's timestamps stay ahead, let the clock "
        "catch up, because setting them back breaks transactions",
    ),
    StateRule(
        "foreign-cluster",
        "The PD at this cluster's address has a different cluster ID or lists none of this cluster's members.",
        machine.detect_foreign_cluster,
        "a different cluster is responding at this cluster's addresses: {found}",
        "requests to these addresses do not reach this cluster's data; do not write to them",
        "check what is listening on these addresses (`drillyard status{option}`) and that each data "
        "directory belongs to this cluster; if PD has lost its data, keep the stores' data and ask the cluster's owner",
    ),
    StateRule(
        "crash-loop",
        "A member's pod exits after every start, and its log matches no other cause.",
        processes.detect_crash_loop,
        "{who} {is} in a crash loop: {found}",
        NO_DATA_LOST,
        "check its log ({logs}) and fix the error; then run {revive} to skip the back-off",
    ),
    StateRule(
        "pd-quorum-lost",
        "So many PD members are down or unresponsive that the rest cannot form a majority.",
        quorums.detect_lost_pd_quorum,
        "PD has lost its quorum: {found}",
        f"{NO_DATA_LOST}; existing clients can read and write for a while using cached routes, but timestamps and "
        "scheduling stop, and new clients cannot connect",
        "bring back a majority: {revive}",
    ),
    StateRule(
        "region-quorum-lost",
        "So many stores are down that some regions no longer have a majority of their replicas.",
        quorums.detect_lost_region_quorum,
        "regions have lost their quorum: {found}",
        "acknowledged writes are still on the disks of the unavailable stores; the affected regions cannot "
        "serve reads or writes until enough stores are back",
        "bring back enough stores: {revive}",
    ),
    StateRule(
        "pd-down",
        "A PD member of an attached cluster refuses connections, or responds to neither Drillyard nor the "
        "other PD members.",
        processes.make_unreachable_detector(Role.PD),
        "{found}",
        NO_DATA_LOST,
        _UNREACHABLE_FIX,
    ),
    StateRule(
        "store-down",
        "A store in an attached cluster refuses connections, or is unreachable for both Drillyard and PD.",
        processes.make_unreachable_detector(Role.TIKV),
        "{found}",
        f"{NO_DATA_LOST}; after max-store-down-time, PD rebuilds the replicas on other stores if any are available",
        _UNREACHABLE_FIX,
    ),
    StateRule(*addresses.RULE_FIELDS),
    StateRule(
        "store-down",
        "A store in an attached cluster accepts connections, but neither responds nor sends heartbeats to PD.",
        processes.detect_frozen_stores,
        "{who} {is} not responding to this machine, and PD receives no heartbeats either",
        f"{NO_DATA_LOST}; after max-store-down-time, PD rebuilds the replicas on other stores if any are available",
        "check whether the process is suspended or blocked on its disk (state T or D in `ps`), and whether the host is "
        "swapping; resume a suspended process, and read {logs} before any restart, which would interrupt a recovery",
    ),
    StateRule(
        "crashed",
        "A member panicked or crashed with a signal such as SIGSEGV or SIGABRT.",
        processes.detect_crashed,
        "{found}",
        NO_DATA_LOST,
        "check its log ({logs}), then {revive}",
    ),
    StateRule(
        "killed",
        "A member was terminated by a signal that Drillyard did not send.",
        processes.detect_killed,
        "{found}",
        NO_DATA_LOST,
        "{revive}",
    ),
    StateRule(
        "paused",
        "A member's process is suspended (SIGSTOP), or its container is paused.",
        processes.detect_paused,
        "{who} {is} paused and cannot respond to requests",
        f"{NO_DATA_LOST}; the other members take over if they have a quorum",
        "{revive}",
    ),
    StateRule(
        "stopped",
        "A member was stopped or killed with a Drillyard command.",
        processes.detect_stopped,
        "{found}",
        NO_DATA_LOST,
        "{revive}",
    ),
    StateRule(
        "pd-quota-full",
        "PD's embedded etcd has reached its storage quota and rejects writes.",
        members.make_log_detector(members.QUOTA, everywhere=True),
        "PD's etcd is full: {found}",
        f"{NO_DATA_LOST}; timestamps and scheduling stop until the etcd alarm is cleared",
        "find the client that is filling etcd (`drillyard act etcd-status member={first}{option}`) and ask its owner "
        "to stop it; then run the actions etcd-compact (which discards every client's old revisions), "
        "etcd-defragment (on one PD member at a time) and etcd-disarm, in that order",
    ),
    StateRule(
        "disk-full",
        "A store rejects writes for lack of space, or a member logs that its disk is full.",
        members.detect_full_disk,
        "there is no disk space left for {who}: {found}",
        f"{NO_DATA_LOST}; writes are only acknowledged once they are on disk",
        f"find out what is filling the disk; {FREE_SPACE_FIX}; then start any store that has exited",
    ),
    StateRule(
        "open-files",
        "A running member has run out of file descriptors.",
        members.make_log_detector(OPEN_FILES, everywhere=True),
        "the open file limit is too low for {who}: {found}",
        NO_DATA_LOST,
        f"{OPEN_FILES_FIX}; then restart it",
    ),
    StateRule(
        "store-tombstone",
        "PD lists a store as Tombstone (permanently removed), but its process is still running.",
        members.detect_tombstone,
        "{who} {was} permanently removed from the cluster but {is} still running",
        "its replicas were moved to other stores before the removal; the data on its disk is stale",
        REMOVED_STORE_FIX,
    ),
    StateRule(
        "pd-removed",
        "A PD member is still running but was removed from the PD cluster, so the leader no longer lists it.",
        quorums.detect_removed_pd,
        "{who} {was} removed from the PD cluster but {is} still running",
        "PD's metadata is safe on the other PD members",
        REMOVED_PD_FIX,
    ),
    StateRule(
        "store-offline",
        "A store is being removed: PD lists it as Offline and moves its replicas away.",
        members.make_store_state_detector("Offline"),
        "{who} {is} being removed, and the removal has not finished",
        f"{NO_DATA_LOST}; each replica is replaced before it is deleted, so the removal cannot finish if too "
        "few stores remain",
        "keep it running until PD lists it as Tombstone, and add a store if its replicas have nowhere to go; if the "
        "removal is unexpected, ask the cluster's owner whether to cancel it",
    ),
    StateRule(
        "low-space",
        "Replicas are missing, and a store is so low on space that PD places no replicas on it.",
        members.detect_low_space,
        "PD cannot place replicas on stores that are low on space: {found}",
        f"{NO_DATA_LOST}, but regions are under-replicated, so the cluster tolerates fewer failures",
        f"add a store, or {FREE_SPACE_FIX}",
    ),
    StateRule(
        "too-few-stores",
        "Replicas are missing because max-replicas or a placement rule requires more stores than exist.",
        members.detect_too_few_stores,
        "PD is configured for {found}",
        f"{NO_DATA_LOST}, but regions are under-replicated, so the cluster tolerates fewer failures",
        "add stores until there are {number}; if that many replicas were not intended, ask the cluster's owner",
    ),
    StateRule(
        UNKNOWN,
        "A member exited unexpectedly, and no known cause matches. A real TiKV that fails to start often "
        "exits before it logs the error. If that happens on every start, check its configuration, and check "
        "that its data directory is intact and belongs to it.",
        processes.detect_unexplained_exit,
        "{found}; the cause is unknown",
        NO_DATA_LOST,
        "check its log ({logs}), then {revive}",
    ),
    StateRule(
        "store-down",
        "A store is running, but PD has received no heartbeat from it for longer than max-store-down-time.",
        members.make_store_state_detector("Down"),
        "{who} {is} running but listed as Down in PD ({found})",
        f"{NO_DATA_LOST}; PD rebuilds the replicas on other stores if any are available",
        _NO_HEARTBEAT_FIX,
    ),
    StateRule(
        "store-disconnected",
        "A store is running, but PD has received no heartbeat from it for 20 s.",
        members.make_store_state_detector("Disconnected"),
        "PD receives no heartbeats from {who}, which {is} still running ({found})",
        f"{NO_DATA_LOST}; PD is not moving any replicas yet",
        _NO_HEARTBEAT_FIX,
    ),
    StateRule(
        "tiflash-down",
        "PD has received no heartbeat from a TiFlash store for 20 s.",
        members.detect_tiflash_down,
        "PD receives no heartbeats from {who} ({found})",
        f"{NO_DATA_LOST}, and no quorum is affected because TiFlash only holds copies; queries that use TiFlash fail "
        "or fall back to TiKV",
        "check the TiFlash log on its host, then start it there",
    ),
    StateRule(
        "slow-disk",
        "A health check is not passing, and a member logs very slow fsync calls.",
        members.detect_slow_disk,
        "{who} has a slow disk: {found}",
        f"{NO_DATA_LOST}; writes are only acknowledged after fsync, however long it takes",
        "check what else is writing to the disk (`iostat -x 1`), or move the data directory to a faster disk",
    ),
    StateRule(
        "pd-no-leader",
        "A majority of PD members respond and have had time to hold an election, but there is no leader.",
        quorums.detect_no_leader,
        "PD has no leader, although {who} {is} responding",
        f"{NO_DATA_LOST}; timestamps and scheduling stop until a leader is elected",
        "check {logs} for a full etcd, a slow disk, or peer addresses that the PD members cannot reach",
    ),
    StateRule(
        "pd-leader-unreachable",
        "Drillyard can reach the PD leader, but other PD members cannot forward requests to it.",
        quorums.detect_unreachable_leader,
        "{who} cannot reach the PD leader {found}, although it is reachable from this machine",
        f"{NO_DATA_LOST}; clients that query {{who}} get errors or stale responses",
        "check the connection to the leader's client address (network, firewall, name resolution)",
    ),
    StateRule(
        "link-cut",
        "Network traffic is blocked between members, or between members and clients. `verify` reports this "
        "cause when members respond to clients but cannot reach each other.",
        progress.detect_cut_link,
        "the network is partitioned: {found}",
        f"{NO_DATA_LOST}; the cluster tolerates fewer failures, and a leader that cannot reach a majority "
        "cannot commit writes",
        "repair the network between these members (firewall, routes, DNS); `drillyard fault list{option}` "
        "shows injected partitions",
    ),
    StateRule(
        "not-serving",
        "A running member does not respond to clients, although it reports itself healthy or started long ago.",
        progress.detect_not_serving,
        "{who} {is} running but not serving requests: {found}",
        NO_DATA_LOST,
        "check the network and firewall between clients and {first}, then check {logs} for a hung disk or a recovery "
        "in progress; restarting helps with none of these",
    ),
    StateRule(
        "replica-behind",
        "A store is reachable, but does not acknowledge Raft log entries from a region's leader.",
        progress.detect_lagging_replica,
        "replication is lagging or stuck: {found}",
        f"{NO_DATA_LOST}, but recent writes are under-replicated",
        f"wait with {WAIT_COMMAND}; if the lag persists, check its disk, its network and {{logs}}",
    ),
    StateRule(
        "cpu-starved",
        "A member spends most of its time waiting for a CPU, according to the kernel. This is only detected "
        "for local processes on Linux.",
        progress.detect_cpu_starvation,
        "this machine is overloaded: {who} waited for a CPU {found}",
        f"{NO_DATA_LOST}; responses, elections and heartbeats are delayed",
        f"stop other CPU-heavy programs or start fewer members, then run {WAIT_COMMAND}",
    ),
    StateRule(
        "hang",
        "A member is stuck during start-up: it is not serving, its status does not change, and it logs nothing new.",
        progress.detect_startup_hang,
        "{who} {is} stuck during start-up: no progress for {found}",
        "its data is unchanged, because it has not started serving",
        "check {logs}, and whether the process is reading its disk (`iostat -x 1`); a recovery can be silent for "
        "many minutes and begins again at every start, so interrupt only an idle process",
    ),
    StateRule(
        "slow-start",
        "Members are still starting and are making progress. PD lists a new store as Down until its first heartbeat.",
        progress.detect_slow_start,
        "{who} {was} started {found} ago and {is} still starting",
        NO_DATA_LOST,
        f"keep waiting: {WAIT_COMMAND}",
    ),
)
TIMEOUT_DETECTORS = (
    quorums.detect_no_leader,
    quorums.detect_unreachable_leader,
    progress.detect_cut_link,
    progress.detect_not_serving,
    progress.detect_lagging_replica,
)
EXIT_DETECTORS = (
    processes.detect_crash_loop,
    processes.detect_crashed,
    processes.detect_killed,
    processes.detect_unexplained_exit,
)
