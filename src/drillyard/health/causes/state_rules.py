"""The causes that the state of a cluster shows, each with its sign and its report.

A root cause stands before its symptoms: the machine, lost quorums, members that ended or are paused, facts about
members that run, slow disks and cut links, and last what only time shows.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from drillyard.health.causes import machine, members, processes, progress, quorums
from drillyard.health.causes.cause import KEPT, UNKNOWN, Found
from drillyard.health.causes.exit_rules import MORE_FILES, OPEN_FILES
from drillyard.health.facts import Facts
from drillyard.model.topology import Role


@dataclass(frozen=True, slots=True)
class StateRule:
    """A cause, the sign that finds it, and the report when it fits.
    {who}, {found}, {number}, {first} (a member), {option}, the commands {revive}, {restart} and {logs}, and the
    words that go with one member or several are filled in."""

    name: str
    meaning: str
    sign: Callable[[Facts], Found | None]
    text: str
    data: str
    fix: str
    is_replaced: bool = (
        False  # by an empty member, with `drillyard replace`; `fix` is for members that cannot be replaced
    )


WAIT = "`drillyard verify --wait{option}`"
CERTIFICATE = StateRule(
    "bad-certificate",
    "A member's TLS files cannot be read or do not belong together, or its certificate is refused: it has expired, is "
    "not valid yet, is from another authority, or is for another purpose or (real servers only) address.",
    members.bad_certificate,
    "TLS fails for {who}: {found}",
    f"{KEPT}; open connections go on, and new ones fail",
    f"put valid files at these paths and start the members that have ended; then {WAIT}",
)
STATE_RULES: tuple[StateRule, ...] = (
    CERTIFICATE,
    StateRule(
        "machine-slept",
        "This machine stood still for seconds in the middle of a wait.",
        machine.slept,
        "this machine, or drillyard on it, stood still for {found} (asleep, suspended or frozen)",
        f"{KEPT}; members that slept hold elections when they wake, and leases and timeouts have run out",
        f"{WAIT}: a cluster that only slept comes back by itself",
    ),
    StateRule(
        "clock-jump",
        "A clock was set during the wait, PD's timestamps are not of this machine's time, or PD calls a store Up by a "
        "heartbeat that cannot be of now.",
        machine.clock_jumped,
        "a clock has jumped: {found}",
        "timestamps never go back, so no order is broken; time to live and GC act too early or too late, and PD judges "
        "stores by a wrong clock",
        "set the clocks right (NTP), on this machine and where PD runs; then restart PD, its leader last",
    ),
    StateRule(
        "foreign-cluster",
        "The PD at our addresses has another cluster id, or lists none of the members that we started.",
        machine.foreign_cluster,
        "another cluster answers in this one's place: {found}",
        "nothing of this cluster is read or written there; do not write through these addresses",
        "see who listens there (`drillyard status{option}`), and that each data directory is this cluster's own",
    ),
    StateRule(
        "crash-loop",
        "A member's pod ends after each start, and no other cause fits its last lines.",
        processes.crash_loop,
        "{who} {is} in a crash loop: {found}",
        KEPT,
        "see its last lines ({logs}), and remove the reason; {revive} does not wait for the back-off",
    ),
    StateRule(
        "pd-quorum-lost",
        "So many PD do not run or do not answer that the rest is no majority.",
        quorums.pd_quorum_lost,
        "PD has lost its quorum: {found}",
        f"{KEPT}; reads and writes go on for a while with what clients know, but no timestamp is granted, "
        "nothing is moved and no new client gets in",
        "bring back a majority: {revive}",
    ),
    StateRule(
        "region-quorum-lost",
        "More stores are gone than a region can lose replicas.",
        quorums.region_quorum_lost,
        "regions have lost their quorum: {found}",
        "acknowledged writes are on the disks of the stores that are gone; regions with most replicas there neither "
        "read nor write until one is back",
        "bring back enough of them: {revive}",
    ),
    StateRule(
        "pd-down",
        "A PD of an attached cluster refuses connections, or answers neither us nor the other PD.",
        processes.unreached(Role.PD),
        "{found}",
        KEPT,
        "see {logs}, then {revive}",
    ),
    StateRule(
        "store-down",
        "A store of an attached cluster refuses connections, or answers neither us nor PD.",
        processes.unreached(Role.TIKV),
        "{found}",
        f"{KEPT}; after max-store-down-time PD makes new replicas elsewhere, if there is a store to hold them",
        "see {logs}, then {revive}",
    ),
    StateRule(
        "crashed",
        "A member panicked, or was ended by a signal for a program error (SIGSEGV, SIGABRT, …).",
        processes.crashed,
        "{found}",
        KEPT,
        "see its last lines ({logs}), then {revive}",
    ),
    StateRule(
        "killed",
        "A member was ended by a signal, and not through drillyard.",
        processes.killed,
        "{found}",
        KEPT,
        "{revive}",
    ),
    StateRule(
        "paused",
        "A member's process is stopped (SIGSTOP) or its container paused.",
        processes.paused,
        "{who} {is} paused: {its} process is there and does nothing",
        f"{KEPT}; other members take over where they have a quorum",
        "{revive}",
    ),
    StateRule(
        "stopped",
        "A member was stopped or killed through drillyard.",
        processes.stopped,
        "{found}",
        KEPT,
        "{revive}",
    ),
    StateRule(
        "pd-quota-full",
        "PD's etcd has reached its quota, and takes no writes.",
        members.by_log_line(members.QUOTA, everywhere=True),
        "PD's etcd is full: {found}",
        f"{KEPT}; no timestamp is granted and nothing is moved until the alarm is cleared",
        "stop what writes to it (`drillyard act etcd-status member={first}{option}`); then the actions etcd-compact, "
        "etcd-defragment for each PD, and etcd-disarm",
    ),
    StateRule(
        "disk-full",
        "A store refuses writes, or a member says that its disk is full.",
        members.disk_full,
        "there is no disk space left for {who}: {found}",
        f"{KEPT}; nothing is acknowledged that is not written",
        "free some space on its disk; a TiKV that ended is started again after that",
    ),
    StateRule(
        "open-files",
        "A member that runs fails for want of file descriptors.",
        members.by_log_line(OPEN_FILES, everywhere=True),
        "{who} may open too few files: {found}",
        KEPT,
        f"{MORE_FILES}; then restart it",
    ),
    StateRule(
        "store-tombstone",
        "PD lists a store as a tombstone (removed for good), and its process still runs.",
        members.tombstone,
        "{who} {was} removed from the cluster for good, and still {runs}",
        "its replicas were moved to other stores before; what is on its disk is out of date",
        "stop it; with an empty data directory it comes back as a new store",
        is_replaced=True,
    ),
    StateRule(
        "pd-removed",
        "A PD runs and answers, and PD's leader does not list it: it was removed from the group.",
        quorums.removed_pd,
        "{who} {was} removed from the PD cluster, and still {runs}",
        "what PD knows is safe with the other PD; this member takes no part",
        "stop it; with an empty data directory and `--join` it comes back as a new member",
        is_replaced=True,
    ),
    StateRule(
        "store-offline",
        "A store is being removed: PD lists it as Offline and moves its replicas away.",
        members.store_is("Offline"),
        "{who} {is} being removed: PD moves {its} replicas to other stores",
        f"{KEPT}: a replica goes when another has taken its place; with too few other stores that never ends",
        "let PD finish and stop it then, or take the removal back in PD (`store cancel-delete`)",
    ),
    StateRule(
        "low-space",
        "Replicas are missing, and a store has so little space left that PD places nothing there.",
        members.low_space,
        "PD places no replicas where there is little space left: {found}",
        f"{KEPT}, but regions have fewer replicas than they should: fewer failures are survived",
        "free some space there, or add a store",
    ),
    StateRule(
        "too-few-stores",
        "Replicas are missing, and PD is to keep more of them than there are stores.",
        members.too_few_stores,
        "PD is to keep {found}",
        f"{KEPT}, but regions have fewer replicas than they should: fewer failures are survived",
        "keep fewer: `drillyard act set setting=replication.max-replicas value={number} --yes{option}`; or add TiKV",
    ),
    StateRule(
        UNKNOWN,
        "A member ended unexpectedly, and no known cause fits. A real TiKV that cannot start often loses its fatal "
        "line. If every start ends so, check its settings, and that its data directory is whole and its own.",
        processes.unexplained,
        "{found}, and nothing known fits",
        KEPT,
        "see its last lines ({logs}), then {revive}",
    ),
    StateRule(
        "store-down",
        "PD has had no heartbeat of a store for longer than max-store-down-time, though its process runs.",
        members.store_is("Down"),
        "PD lists {who} as Down, though {its} process runs: {found}",
        f"{KEPT}; PD makes new replicas elsewhere, if there is a store to hold them",
        "check its connection to PD ({logs}): it comes back with its first heartbeat",
    ),
    StateRule(
        "store-disconnected",
        "PD has had no heartbeat of a store for 20 s, though its process runs.",
        members.store_is("Disconnected"),
        "PD gets no heartbeats from {who}, though {its} process runs: {found}",
        f"{KEPT}; nothing is moved yet",
        "check its connection to PD ({logs}): it comes back with its first heartbeat",
    ),
    StateRule(
        "tiflash-down",
        "PD has had no heartbeat of a TiFlash store for 20 s.",
        members.tiflash_down,
        "PD gets no heartbeats from {who}: {found}",
        f"{KEPT}, and no quorum: TiFlash has only copies. Queries that need them fail or use TiKV",
        "see its log on its host, then start it there",
    ),
    StateRule(
        "slow-disk",
        "A member reports syncs that take far too long, while a gate is closed.",
        members.slow_disk,
        "the disk of {who} is slow: {found}",
        f"{KEPT}: a write is acknowledged when it is synced, however long that takes",
        "see what else writes to that disk (`iostat -x 1`), or put the data directory on a faster one",
    ),
    StateRule(
        "pd-no-leader",
        "A quorum of PD answers, long enough after its start, and none names a leader.",
        quorums.no_leader,
        "PD has no leader now, though {who} {answers}",
        f"{KEPT}; no timestamp is granted and nothing is moved until one leads",
        "see that the PD members reach each other's peer addresses ({logs})",
    ),
    StateRule(
        "pd-leader-unreachable",
        "PD's leader answers us, and other PD run, but fail in what they must ask the leader for.",
        quorums.leader_unreachable,
        "{who} cannot reach the PD leader {found}, which answers from here",
        f"{KEPT}; clients that ask {{who}} get errors or old answers",
        "check the connection to the leader's client address (network, firewall, name resolution)",
    ),
    StateRule(
        "link-cut",
        "Messages between members, or to clients, do not arrive. `verify` names it for members that answer clients but "
        "not each other.",
        progress.link_cut,
        "the network is cut: {found}",
        f"{KEPT}; fewer failures are tolerated, and a leader that reaches no majority takes no writes",
        "repair the network between them (firewall, routes, names); `drillyard fault list{option}` shows cuts that "
        "were made on purpose",
    ),
    StateRule(
        "not-serving",
        "A member runs, and reports that it is healthy or is long past its start, but does not answer its clients.",
        progress.not_serving,
        "{who} {is} alive but {does} not serve: {found}",
        KEPT,
        "see its last lines ({logs}), then {restart}",
    ),
    StateRule(
        "replica-behind",
        "A store answers and is reached by the others, but does not confirm the log of a region's leader.",
        progress.replica_behind,
        "replication is late or stuck: {found}",
        f"{KEPT}, but new writes are on fewer stores than they should be",
        f"wait: {WAIT}; if it lasts, see {{logs}}, then {{revive}}",
    ),
    StateRule(
        "cpu-starved",
        "A member waits for a CPU for most of the time, by the kernel's count (Linux, members that are processes).",
        progress.starved,
        "this machine has no CPU to spare: {who} waited for one {found}",
        f"{KEPT}; answers, elections and heartbeats are late",
        f"stop what else keeps the CPUs busy, or start fewer members; then wait: {WAIT}",
    ),
    StateRule(
        "hang",
        "A member was started, does not serve yet, and nothing new is seen of it: no change, no new kind of log line.",
        progress.hang,
        "{who} {was} started and {is} stuck: nothing new for {found}",
        "its data was not touched while it does not serve",
        "see its last lines ({logs}), then {restart}",
    ),
    StateRule(
        "slow-start",
        "Members were started lately, and make progress. PD lists a new store as Down until its first heartbeat.",
        progress.slow_start,
        "{who} {was} started {found} ago and {is} still starting",
        KEPT,
        f"keep waiting: {WAIT}",
    ),
)
BY_TIMEOUTS = (
    quorums.no_leader,
    quorums.leader_unreachable,
    progress.link_cut,
    progress.not_serving,
    progress.replica_behind,
)
OF_ENDS = (processes.crash_loop, processes.crashed, processes.killed, processes.unexplained)
