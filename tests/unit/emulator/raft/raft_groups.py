"""A seeded simulation of a whole Raft group on virtual time.

`simulate(seed)` has two phases. In the fault phase, messages are lost, delayed, duplicated and reordered, links are
cut, members stall, crash and lose unsynced writes, the membership changes, leadership is transferred and logs are
compacted. Raft's safety properties must hold throughout. In the healing phase, the group must serve every client and
converge within a time limit. This detects a core that is safe only because it makes no progress.

The members use PD's `ReplicationDriver` layer, and clients read and write PD settings. The result contains the client
history, which `histories.run` checks for linearizability.

Each seed chooses its own fault rates. Some are nearly zero, because a quiet group exposes different bugs. A
`RaftScale` can select specific faults instead. Faults are injected at random times and at failpoints: when a leader
is elected or changes the membership, which is where most Raft bugs show up.

Clients never retry. An operation has definitely failed if it was rejected before being proposed or if its entry was
overwritten. After a timeout, its outcome is unknown.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import SnapshotPolicy
from drillyard.emulator.raft import (
    ChangeKind,
    Configuration,
    ConfigurationChange,
    LogEntry,
    MemberChange,
    Message,
    MessageKind,
    ProposalDropped,
    Raft,
    RaftInvariantError,
    RaftNotLeader,
    RaftOptions,
    RaftRole,
    Ready,
    SnapshotMeta,
    all_voters,
    is_joint,
    members,
)
from drillyard.emulator.simulation.group_members import GroupMember
from drillyard.emulator.simulation.network import SimulatedNetwork
from drillyard.emulator.simulation.raft_invariants import RaftInvariantChecker
from drillyard.emulator.simulation.world import (
    FAULT_FREE,
    MILLISECOND_US,
    FaultRates,
    InvariantViolation,
    SimulatedMember,
    World,
)
from drillyard.wire import drillpb

__all__ = ["InvariantViolation", "RaftCall", "RaftResult", "RaftScale", "RaftSimulation", "simulate"]

TICK_US = 10 * MILLISECOND_US
FAILPOINT_FAULTS = ("crash", "stall", "isolate", "halve", "separate")


class RaftScale(Struct, frozen=True):
    """The size and fault profile of a simulation. Fields left as None are chosen at random."""

    voters: int | None = None
    spares: int = 2  # extra members that can be added to the group
    clients: int = 4
    keys: int = 3
    fault_phase_ms: int = 2_000
    healing_ms: int = 6_000  # an upper limit; healing ends as soon as the group has converged
    fault_rates: FaultRates | None = None
    failpoint_faults: tuple[str, ...] = FAILPOINT_FAULTS  # injected into the leader at a failpoint
    options: RaftOptions | None = None
    snapshots: SnapshotPolicy | None = None
    faults: tuple[str, ...] | None = None  # names of `RaftSimulation`'s methods for faults, without the underscore


class RaftCall(Struct, frozen=True):
    """One operation as its client saw it; `outcome` is "ok", "failed" (certainly without effect) or "unknown"."""

    client: int
    kind: str  # "get" or "put"
    key: bytes
    value: bytes | None
    called_us: int
    returned_us: int
    outcome: str


class RaftResult(Struct, frozen=True):
    """The result of a simulation without a violation."""

    seed: int
    trace: str  # a hash of all events; the same seed always gives the same trace
    history: tuple[RaftCall, ...]
    virtual_us: int
    elections: int
    decided: int
    crashes: int
    changes: int
    snapshots: int


def simulate(seed: int, scale: RaftScale | None = None) -> RaftResult:
    """Run one seed. Any exception gets a note with the seed."""
    try:
        return RaftSimulation(seed, scale).run()
    except Exception as failure:
        failure.add_note(f"seed {seed}: replay with raft_groups.simulate({seed})")
        raise


class RelaxedRaft(Raft):
    """A Raft node that treats half of its proposals as urgent, like PD, and half as not urgent, like a store."""

    __slots__ = ()

    def propose(self, data: bytes, *, is_urgent: bool = True) -> tuple[int, int]:
        return super().propose(data, is_urgent=is_urgent and data[-1] % 2 == 0)


class RaftMember(GroupMember):
    """A member that reports every step to the invariant checker."""

    core = RelaxedRaft

    def __init__(self, number: int, simulation: RaftSimulation) -> None:
        super().__init__(f"member {number}", number, simulation.network, simulation.members, TICK_US)
        self.snapshots_sent = 0
        self._simulation = simulation
        self._checker = simulation.checker
        self._applied = 0

    def start(self) -> None:
        simulation = self._simulation
        self.load(simulation.founders, simulation.options, simulation.snapshot_policy)
        self._applied = self.raft.applied
        self.wake()

    # ---- clients ----

    def put(self, key: bytes, value: bytes, answer: Callable[[str, bytes | None], None]) -> None:
        def settled(outcome: object) -> None:
            if isinstance(outcome, CommandOutcome):
                answer("ok", value)
            else:
                answer("failed" if isinstance(outcome, RaftNotLeader) else "unknown", value)

        command = drillpb.PdCommand(setting=drillpb.PdSetting(key=key.decode(), value=value.decode()))
        try:
            self.replication.propose(command.SerializeToString(), None, settled)
        except ProposalDropped:
            answer("failed", value)

    def get(self, key: bytes, answer: Callable[[str, bytes | None], None]) -> None:
        def confirmed(leads: bool) -> None:
            value = self.cluster.settings.get(key.decode()) if leads else None
            answer("ok" if leads else "failed", None if value is None else value.encode())

        self.replication.confirm_leadership(confirmed)

    def change_members(self, change: ConfigurationChange) -> bool:
        """Propose a membership change. Return False if the proposal was dropped."""
        try:
            self.replication.propose(b"", change, lambda outcome: None)
        except ProposalDropped:
            return False
        return True

    # ---- callbacks from `ReplicationDriver` ----

    def put_log(self, ready: Ready) -> None:
        if self.raft.role is RaftRole.LEADER and self._checker.check_leader(self.raft):
            self.world.failpoint("election", self)
        if ready.entries:
            self._checker.check_log_matching(self.raft, ready.entries)
        super().put_log(ready)

    def send(self, message: Message) -> None:
        if message.kind is MessageKind.VOTE_REPLY and not message.reject:
            self._checker.check_vote(message)
        super().send(message)

    def send_snapshot(self, message: Message, state: bytes) -> None:
        self.snapshots_sent += 1
        super().send_snapshot(message, state)
        if self.world.random.with_probability(self.world.fault_rates.duplication):
            to = self._simulation.members[message.to]
            self._network.send(self, to, partial(to.step, message, state))

    def entry_applied(self, entry: LogEntry, outcome: CommandOutcome) -> None:
        if entry.change is not None and self.raft.role is RaftRole.LEADER:
            self.world.failpoint("membership change", self)
        self._checker.check_applied_entry(self.raft, entry)
        self._applied = entry.index
        self.world.add_to_trace(f"{self.number} applied {entry.index}")

    def snapshot_installed(self, meta: SnapshotMeta) -> None:
        self._checker.check_installed_snapshot(self.raft, meta, self._applied)
        self._applied = meta.index


class RaftClient:
    """A client that sends one operation at a time to the member that it believes to be the leader."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.target = 1
        self.writes = (0, 300, 1000)[number % 3]  # writes per 1000 operations
        self.operation = 0  # the ID of the operation in flight, or 0
        self.has_put = self.has_got = False  # since the group was healed


class RaftSimulation:
    """One group, its clients and its faults."""

    def __init__(self, seed: int, scale: RaftScale | None = None) -> None:
        self.scale = scale if scale is not None else RaftScale()
        self.world = World(seed)
        self.world.failpoint = self._on_failpoint
        self.random = self.world.random
        self.network = SimulatedNetwork(self.world)
        self.checker = RaftInvariantChecker()
        self.history: list[RaftCall] = []
        self.options = self.scale.options or self._draw_options()
        self.snapshot_policy = self.scale.snapshots or self._draw_snapshot_policy()
        voters = self.scale.voters or self.random.pick((3, 3, 3, 4, 5))
        self.founders = Configuration(frozenset(range(1, voters + 1)))
        self.members: dict[int, RaftMember] = {}
        for number in range(1, voters + self.scale.spares + 1):
            self.members[number] = RaftMember(number, self)
        self._calls: dict[int, RaftCall] = {}
        self._operations = 0
        self._crashes = self._changes = 0
        self._fault_rates = self.scale.fault_rates or self._draw_fault_rates()
        self._faults = self._draw_faults()
        self._clients = [RaftClient(number) for number in range(1, self.scale.clients + 1)]

    def run(self) -> RaftResult:
        world, scale = self.world, self.scale
        world.fault_rates, world.in_fault_phase = self._fault_rates, True
        for member in self.members.values():
            member.start()
        for client in self._clients:
            world.schedule(self.random.below(50 * MILLISECOND_US), partial(self._begin_operation, client))
        world.schedule(self._fault_rates.fault_every_ms * MILLISECOND_US, self._inject_fault)
        try:
            world.run(scale.fault_phase_ms * MILLISECOND_US)
            self._heal()
            has_converged = world.run(
                world.now_us + scale.healing_ms * MILLISECOND_US, self._has_converged, check_every_us=5 * TICK_US
            )
        except RaftInvariantError as broken:
            raise InvariantViolation("a member stopped itself", str(broken)) from broken
        if not has_converged:
            raise InvariantViolation("liveness", self._why_not_converged())
        return self._result()

    def _result(self) -> RaftResult:
        world = self.world
        unknown = [replace(call, outcome="unknown", returned_us=world.now_us) for call in self._calls.values()]
        return RaftResult(
            world.seed,
            world.trace_hash,
            tuple(self.history + unknown),
            world.now_us,
            self.checker.election_count,
            self.checker.last_decided,
            self._crashes,
            self._changes,
            sum(member.snapshots_sent for member in self.members.values()),
        )

    # ---- random parameters ----

    def _draw_fault_rates(self) -> FaultRates:
        random = self.random
        if random.with_probability(100):
            return replace(FAULT_FREE, fault_every_ms=random.between(50, 400))
        return FaultRates(
            loss=random.pick((0, 10, 50, 150, 300)),
            duplication=random.pick((0, 20, 200)),
            delay_us=random.pick((1_000, 3_000, 8_000, 20_000)),
            straggling=random.pick((0, 10, 50)),
            fault_every_ms=random.pick((20, 50, 100, 250)),
            failpoint=random.pick((0, 100, 500)),
            turn_us=random.pick((100, 1_000)),
            sync_us=random.pick((100, 5_000, 30_000)),
        )

    def _draw_options(self) -> RaftOptions:
        random = self.random
        return RaftOptions(
            election_ticks=random.pick((4, 6, 10)),
            heartbeat_ticks=random.pick((1, 2)),
            max_append_bytes=random.pick((1, 150, 1 << 20)),
            max_inflight=random.pick((1, 3, 256)),
            max_committed_bytes=random.pick((1, 1 << 20)),
        )

    def _draw_snapshot_policy(self) -> SnapshotPolicy:
        return SnapshotPolicy(self.random.pick((1, 10, 1_000)), self.random.pick((0, 2, 10)))

    def _draw_faults(self) -> tuple[Callable[[], None], ...]:
        """Choose a weighted subset of the faults, because one fault can hide a bug that another would expose."""
        if self.scale.faults is not None:
            return tuple(getattr(self, f"_{name}") for name in self.scale.faults)
        kinds = (
            *(self._cut_in_two, self._cut_leader_off, self._cut_link, self._reconnect),
            *(self._crash_one, self._crash_leader, self._cut_power, self._stall_leader),
            *(self._transfer, self._compact),
        )
        drawn = tuple(kind for kind in kinds for _ in range(self.random.pick((0, 0, 1, 4))))
        return (*drawn, *([self._change_membership] * self.random.pick((0, 2, 8))), self._reconnect, self._restart)

    # ---- clients ----

    def _begin_operation(self, client: RaftClient) -> None:
        world = self.world
        if not world.in_fault_phase and client.has_put and client.has_got:
            return
        self._operations += 1
        operation = client.operation = self._operations
        if self.random.with_probability(100):
            client.target = self.random.pick(sorted(self.members))
        is_put = self.random.with_probability(client.writes) if world.in_fault_phase else not client.has_put
        key = b"k%d" % self.random.below(self.scale.keys)
        value = b"v%d" % operation if is_put else None
        kind = "put" if is_put else "get"
        self._calls[operation] = RaftCall(client.number, kind, key, value, world.now_us, 0, "unknown")
        world.add_to_trace(f"client {client.number} {kind} {key!r} at {client.target}")
        target = self.members[client.target]
        world.schedule(self.random.between(1, MILLISECOND_US), partial(self._ask, target, operation))
        world.schedule(150 * MILLISECOND_US, partial(self._give_up, client, operation))

    def _ask(self, target: RaftMember, operation: int) -> None:
        answer = partial(self._answer, operation)
        if target.is_up:
            target.deliver_event(partial(self._carry_out, target, operation, answer))
        else:
            answer("failed", None)

    def _carry_out(self, target: RaftMember, operation: int, answer: Callable[[str, bytes | None], None]) -> None:
        call = self._calls.get(operation)
        if call is None:  # the client timed out and recorded an unknown outcome, so the operation need not run
            return
        if call.value is not None:
            target.put(call.key, call.value, answer)
        else:
            target.get(call.key, answer)

    def _answer(self, operation: int, outcome: str, value: bytes | None) -> None:
        """Deliver a response after a random delay. The client may have timed out by then."""
        delay_us = self.random.between(1, MILLISECOND_US)
        self.world.schedule(delay_us, partial(self._end_operation, operation, outcome, value))

    def _give_up(self, client: RaftClient, operation: int) -> None:
        if client.operation == operation:
            call = self._calls.pop(operation)
            self.history.append(replace(call, returned_us=self.world.now_us))
            self._move_on(client, "unknown")

    def _end_operation(self, operation: int, outcome: str, value: bytes | None) -> None:
        call = self._calls.pop(operation, None)
        if call is None:
            return
        seen = call.value if call.kind == "put" else value
        self.history.append(replace(call, value=seen, returned_us=self.world.now_us, outcome=outcome))
        client = self._clients[call.client - 1]
        if not self.world.in_fault_phase and outcome == "ok":
            client.has_put |= call.kind == "put"
            client.has_got |= call.kind == "get"
        self.world.add_to_trace(f"client {client.number} {outcome} {seen!r}")
        self._move_on(client, outcome)

    def _move_on(self, client: RaftClient, outcome: str) -> None:
        client.operation = 0
        if outcome != "ok":
            hint = self.members[client.target].raft.leader
            follows_hint = hint in self.members and hint != client.target and self.random.with_probability(800)
            client.target = hint if follows_hint else self.random.pick(sorted(self.members))
        pause_ms = self.random.between(1, 15 if outcome == "ok" else 40)
        self.world.schedule(pause_ms * MILLISECOND_US, partial(self._begin_operation, client))

    # ---- faults ----

    def _inject_fault(self) -> None:
        if not self.world.in_fault_phase:
            return
        fault = self.random.pick(self._faults)
        self.world.log(fault.__name__.strip("_"))
        fault()
        delay_ms = self.random.between(1, 2 * self._fault_rates.fault_every_ms)
        self.world.schedule(delay_ms * MILLISECOND_US, self._inject_fault)

    def _on_failpoint(self, occasion: str, member: SimulatedMember) -> None:
        if self.world.in_fault_phase and self.random.with_probability(self._fault_rates.failpoint):
            delay_us = self.random.below(self.random.pick((1, TICK_US // 4, 4 * TICK_US)))
            self.world.schedule(delay_us, partial(self._inject_at_failpoint, occasion, self.members[member.address]))

    def _inject_at_failpoint(self, occasion: str, leader: RaftMember) -> None:
        if not self.world.in_fault_phase:
            return
        kind = self.random.pick(self.scale.failpoint_faults)
        self.world.log(f"{kind} at the {occasion}")
        if kind == "crash":
            self._crash(leader)
        elif kind == "stall":
            self._stall(leader)
        else:
            sides = {
                "isolate": (),
                "halve": [number for number in self.members if self.random.with_probability(500)],
                "separate": leader.raft.configuration.voters,
            }
            self._cut_around({leader.number, *sides[kind]}, at_most_ticks=30)

    def _cut_in_two(self) -> None:
        self._cut_around({number for number in self.members if self.random.with_probability(500)})

    def _cut_around(self, side: set[int], at_most_ticks: int = 40) -> None:
        self.network.reconnect()
        others = [member for member in self.members.values() if member.number not in side]
        self.network.cut([self.members[number] for number in side], others)
        if self.random.with_probability(800):
            self.world.schedule(self.random.between(1, at_most_ticks) * TICK_US, self._reconnect)

    def _cut_leader_off(self) -> None:
        leader = self._random_leader()
        if leader is not None:
            self._cut_around({leader.number})

    def _cut_link(self) -> None:
        """Cut a random link in one direction, which is harder on Raft than a symmetric cut."""
        self.network.cut([self._random_member()], [self._random_member()], both_ways=False)

    def _reconnect(self) -> None:
        self.network.reconnect()

    def _crash_one(self) -> None:
        self._crash(self._random_member())

    def _crash_leader(self) -> None:
        leader = self._random_leader()
        if leader is not None:
            self._crash(leader)

    def _stall_leader(self) -> None:
        leader = self._random_leader()
        if leader is not None:
            self._stall(leader)

    def _stall(self, leader: RaftMember) -> None:
        """Pause the leader for a while. When it resumes, it still believes that it is the leader."""
        if leader.is_up:
            leader.stall(self.random.between(2, 40) * TICK_US)

    def _cut_power(self) -> None:
        """Crash every member and restart it immediately."""
        for member in self.members.values():
            self._crash(member)
            if not member.is_up:
                member.start()

    def _crash(self, member: RaftMember) -> None:
        if member.is_up:
            self._crashes += 1
            member.crash()
            if self.random.with_probability(900):
                self.world.schedule(self.random.below(20) * TICK_US, lambda: None if member.is_up else member.start())

    def _restart(self) -> None:
        down = [member for member in self.members.values() if not member.is_up]
        if down:
            self.random.pick(down).start()

    def _random_member(self) -> RaftMember:
        return self.random.pick(list(self.members.values()))

    def _random_leader(self) -> RaftMember | None:
        """Return a random member that believes that it is the leader, even if it has been deposed."""
        leaders = [member for member in self.members.values() if member.is_up and member.replication.is_leader]
        return self.random.pick(leaders) if leaders else None

    def _transfer(self) -> None:
        leader = self._random_leader()
        if leader is not None:
            leader.transfer_leader(self.random.pick(sorted(all_voters(leader.raft.configuration))))

    def _compact(self) -> None:
        """Give a random member a different log compaction policy until its next restart."""
        policy = SnapshotPolicy(self.random.pick((1, 1, 10)), self.random.below(6))
        self._random_member().replication.policy = policy

    def _change_membership(self) -> None:
        leader = self._random_leader()
        if leader is None:
            self.world.schedule(5 * TICK_US, lambda: self._change_membership() if self.world.in_fault_phase else None)
            return
        kinds = (ChangeKind.ADD_VOTER, ChangeKind.ADD_VOTER, ChangeKind.ADD_LEARNER, ChangeKind.REMOVE)
        count = 0 if is_joint(leader.raft.configuration) else self.random.pick((1, 1, 2, 2, 3))
        numbers = sorted(self.members)
        changes = tuple(
            MemberChange(self.random.pick(kinds), numbers.pop(self.random.below(len(numbers)))) for _ in range(count)
        )
        self._changes += leader.change_members(ConfigurationChange(changes))

    def _replace_voters(self) -> None:
        """Swap all voters except the leader for the non-voters, so that the joint halves share only one member."""
        leader = self._random_leader()
        if leader is not None:
            configuration = leader.raft.configuration
            changes = tuple(
                MemberChange(ChangeKind.REMOVE if number in configuration.voters else ChangeKind.ADD_VOTER, number)
                for number in sorted(self.members)
                if number != leader.number and not is_joint(configuration)
            )
            self._changes += leader.change_members(ConfigurationChange(changes))

    # ---- healing ----

    def _heal(self) -> None:
        """End all faults and restart the members that are down."""
        world = self.world
        world.log("the group is healed")
        world.fault_rates, world.in_fault_phase = FAULT_FREE, False
        self.network.reconnect()
        for client in self._clients:
            client.has_put = client.has_got = False
        for member in self.members.values():
            member.wakes_us = 0
            if not member.is_up:
                member.start()
        self._leave_joint()

    def _leave_joint(self) -> None:
        """Periodically propose leaving any remaining joint configuration, as PD does."""
        for member in self.members.values():
            if member.replication.is_leader and is_joint(member.raft.configuration):
                self._changes += member.change_members(ConfigurationChange())
        self.world.schedule(10 * TICK_US, self._leave_joint)

    def _has_converged(self) -> bool:
        return not self._why_not_converged()

    def _why_not_converged(self) -> str:
        waiting = [client.number for client in self._clients if not (client.has_put and client.has_got)]
        if waiting:
            return f"clients {waiting} are not served"
        leaders = [member for member in self.members.values() if member.replication.is_leader]
        if len(leaders) != 1:
            return f"there are {len(leaders)} leaders"
        leader = leaders[0]
        if is_joint(leader.raft.configuration):
            return "the group is still in a joint configuration"
        for number in sorted(members(leader.raft.configuration)):
            member = self.members[number]
            if member.raft.applied != leader.raft.last_index or member.cluster.settings != leader.cluster.settings:
                return f"{number} has applied {member.raft.applied} of {leader.raft.last_index}"
        return ""
