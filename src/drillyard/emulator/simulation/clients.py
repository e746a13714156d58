"""Simulated RawKV clients, which cache regions and handle region errors the way TiKV's own clients do.

If an error shows that nothing was proposed (NotLeader, EpochNotMatch, KeyNotInRegion and so on), the client retries
for a limited time. After an ambiguous result (StaleCommand, RegionNotFound or a timeout), a write ends with an
unknown outcome, because a retry could apply it twice. Reads can always be retried.

Clients record every operation for the linearizability checker. A multi-key operation is recorded as one operation per
key, all with the same start and end time. A scan covers one region at a time.
"""

from __future__ import annotations

from msgspec import Struct, field
from msgspec.structs import replace

from drillyard.emulator.simulation.disks import SimulatedDisk
from drillyard.emulator.simulation.members import SimulatedCluster
from drillyard.emulator.simulation.pds import PdReply
from drillyard.emulator.simulation.stores import SimulatedStore
from drillyard.emulator.simulation.world import MILLISECOND_US, SimulatedMember
from drillyard.emulator.store.commands import (
    CompareAndSwap,
    Delete,
    DeleteRange,
    Put,
    SwapResult,
    Write,
    WriteApplied,
    unpack_peer,
)
from drillyard.emulator.store.errors import EpochNotMatch, NotLeader, RegionNotFound, StaleCommand
from drillyard.emulator.store.messages import RequestContext
from drillyard.emulator.store.region import Peer, Region
from drillyard.emulator.store.state import Pair, Span
from drillyard.emulator.tikv.records import unpack_region

KEYS = tuple(b"k%02d" % number for number in range(12))
OPERATION_TIMEOUT_US = 800 * MILLISECOND_US  # timeout for an operation, including its retries
ATTEMPT_TIMEOUT_US = 300 * MILLISECOND_US  # timeout for a single attempt
KINDS = (
    "get",
    "get",
    "get",
    "put",
    "put",
    "put",
    "put",
    "swap",
    "swap",
    "delete",
    "scan",
    "scan",
    "range",
    "batch",
    "stamp",
)


class ClientCall(Struct, frozen=True):
    """One operation on one key, as the client observed it.

    `outcome` is "ok", "failed" (it definitely had no effect) or "unknown".
    """

    client: int
    kind: str  # "get", "put", "delete" or "swap"
    key: bytes
    value: bytes | None
    called_us: int
    returned_us: int = 0
    outcome: str = "unknown"
    expected: bytes | None = None
    swapped: bool = False
    previous: bytes | None = None


class PendingOperation(Struct):
    """The operation that a client currently has in progress."""

    kind: str
    start: bytes
    end: bytes
    value: bytes | None
    expected: bytes | None
    called_us: int
    floor: tuple[int, int] = (0, 0)
    asked_us: int = 0  # start time of the current attempt
    tries: int = 0

    @property
    def is_read(self) -> bool:
        return self.kind in ("get", "scan", "stamp")


class CompletedKinds(Struct):
    """The kinds of operation that a client has completed successfully since this record was last cleared."""

    kinds: set[str] = field(default_factory=set)


class SimulatedClient(SimulatedMember):
    def __init__(self, number: int, shared: SimulatedCluster) -> None:
        super().__init__(f"client{number}", 30 + number, shared.world)
        self.number = number
        self.calls: list[ClientCall] = []
        self.served = CompletedKinds()
        self.count = 0
        self._shared = shared
        self._cache: list[tuple[Region, Peer]] = []
        self._pd = 1
        self._task: PendingOperation | None = None
        self._seen: dict[bytes, bytes | None] = {}  # the last value of each key that was read or written
        self.mark_started()

    def start(self) -> None:
        self.call_later(self.world.random.below(100 * MILLISECOND_US), self._start_operation)

    # ---- operations ----

    def _start_operation(self) -> None:
        random = self.world.random
        kind = random.pick(KINDS)
        if not self.world.is_busy:  # only run the kinds of operation that have not succeeded yet
            kind = next((each for each in ("put", "get", "stamp") if each not in self.served.kinds), "")
            if not kind:
                self.call_later(500 * MILLISECOND_US, self._start_operation)
                return
        start = KEYS[random.below(self._shared.keys)]
        end = b""
        if kind in ("scan", "range"):
            place = KEYS.index(start) + 1 + random.below(4 if kind == "scan" else 2)
            end = KEYS[place] if place < len(KEYS) else b"z"
        self.count += 1
        value = b"%d-%d" % (self.number, self.count) if kind in ("put", "swap", "batch") else None
        expected = self._seen.get(start) if kind == "swap" else None
        self._task = PendingOperation(
            kind, start, end, value, expected, self.world.now_us, self._shared.witness.last_stamp
        )
        self.world.add_to_trace(f"{self} {kind} {start!r}")
        self._start_attempt(self._task)

    def _start_attempt(self, task: PendingOperation) -> None:
        if task is not self._task:
            return
        if self.world.now_us - task.called_us > OPERATION_TIMEOUT_US:
            self._record_and_finish(task, "failed")
            return
        task.tries += 1
        task.asked_us = self.world.now_us
        tries = task.tries
        self.call_later(ATTEMPT_TIMEOUT_US, lambda: self._on_timeout(task, tries))
        if task.kind == "stamp":
            self._request_timestamp(task)
            return
        found = self._find_cached_region(task.start)
        if found is None:
            self._locate_region(task)
            return
        region, leader = found
        store = self._shared.store(leader.store_id)
        if store is None:
            self._invalidate_region(region)
            self._schedule_retry(task)
            return
        context = RequestContext(region.id, region.epoch.version, leader.id, leader.store_id)
        self._send_to_store(task, store, region, context)

    def _schedule_retry(self, task: PendingOperation, soon: bool = True) -> None:
        tries = task.tries  # lets `retry` detect that a timeout has already retried, to avoid writing twice

        def retry() -> None:
            if task.tries == tries:
                self._start_attempt(task)

        self.call_later((2 if soon else 40) * MILLISECOND_US + self.world.random.below(5_000), retry)

    def _on_timeout(self, task: PendingOperation, tries: int) -> None:
        """Handle an attempt's timeout: retry if that is safe, otherwise record an unknown outcome."""
        if task is not self._task or task.tries != tries:
            return
        found = self._find_cached_region(task.start)
        if found is not None:
            self._invalidate_region(found[0])
        self._pd = self.world.random.pick(sorted(self._shared.pds))
        if task.is_read or task.asked_us < 0:
            self._start_attempt(task)
        else:
            self._record_and_finish(task, "unknown")

    def _record_and_finish(self, task: PendingOperation, outcome: str) -> None:
        """Finish an operation that returned no value, recording `outcome` for each of its keys."""
        for key in self._affected_keys(task):
            self._record(task, key, outcome)
        self._finish(task, outcome)

    def _finish(self, task: PendingOperation, outcome: str) -> None:
        self._task = None
        self.world.add_to_trace(f"{self} {task.kind} {outcome}")
        if outcome == "ok":
            self.served.kinds.add("put" if task.kind == "batch" else task.kind)
        self.call_later(self.world.random.below(100 * MILLISECOND_US), self._start_operation)

    def _affected_keys(self, task: PendingOperation) -> tuple[bytes, ...]:
        if task.kind == "stamp":
            return ()
        if task.end:
            return tuple(key for key in KEYS if task.start <= key < task.end)
        return (task.start,)

    def _record(
        self,
        task: PendingOperation,
        key: bytes,
        outcome: str,
        read: bytes | None = None,
        swapped: SwapResult | None = None,
    ) -> None:
        kinds = {"scan": "get", "range": "delete", "batch": "put"}
        value = read if task.is_read else task.value
        call = ClientCall(
            self.number,
            kinds.get(task.kind, task.kind),
            key,
            value,
            task.called_us,
            self.world.now_us,
            outcome,
            task.expected,
        )
        if swapped is not None:
            call = replace(call, swapped=swapped.succeeded, previous=swapped.previous)
        self.calls.append(call)
        if outcome == "ok":
            self._seen[key] = value if swapped is None or swapped.succeeded else swapped.previous

    # ---- requests to stores ----

    def _send_to_store(
        self, task: PendingOperation, store: SimulatedStore, region: Region, context: RequestContext
    ) -> None:
        network, tries = self._shared.network, task.tries
        if region.end and (not task.end or task.end > region.end) and task.end:
            task.end = region.end  # a request covers only one region
        if task.is_read:
            span = Span(task.start, task.end or task.start + b"\0")

            def read_pairs(disk: SimulatedDisk, region: Region) -> list[Pair]:
                low, high = region.clip_range(span.start, span.end)
                return disk.scan(Span(low, high), 1000) if low != high or not high else []

            read = store.read
            follower = self._pick_follower(task, region, context)
            if follower is not None:
                store, context = follower
                read = store.follower_read
            network.request(
                self,
                store,
                lambda reply: read(context, read_pairs, reply),
                lambda answer: self._on_store_response(task, tries, region, answer),
            )
            return
        command = self._build_command(task, region)
        network.request(
            self,
            store,
            lambda reply: store.write(context, command, reply),
            lambda answer: self._on_store_response(task, tries, region, answer),
        )

    def _pick_follower(
        self, task: PendingOperation, region: Region, context: RequestContext
    ) -> tuple[SimulatedStore, RequestContext] | None:
        """Pick a follower for about one read in three. Return None if the read should go to the leader."""
        others = [peer for peer in region.peers if peer.store_id != context.store_id]
        if task.called_us % 3 or task.tries > 1 or not others:
            return None
        peer = others[task.called_us // 3 % len(others)]
        store = self._shared.store(peer.store_id)
        return None if store is None else (store, replace(context, peer_id=peer.id, store_id=peer.store_id))

    def _build_command(self, task: PendingOperation, region: Region) -> Write | CompareAndSwap:
        value = task.value or b""
        if task.kind == "swap":
            return CompareAndSwap(task.start, task.expected, value)
        if task.kind == "delete":
            return Write((Delete(task.start),))
        if task.kind == "range":
            return Write((DeleteRange(task.start, task.end),))
        if task.kind == "batch":
            near = [key for key in KEYS if key > task.start and region.has_key(key)][:2]
            task.end = (near[-1] if near else task.start) + b"\0"
            return Write(tuple(Put(key, value) for key in (task.start, *near)))
        return Write((Put(task.start, value),))

    def _on_store_response(self, task: PendingOperation, tries: int, region: Region, answer: object) -> None:
        if task is not self._task or task.tries != tries:
            return
        if isinstance(answer, list):
            found = dict(answer)
            for key in self._affected_keys(task):
                self._record(task, key, "ok", found.get(key))
            self._finish(task, "ok")
        elif isinstance(answer, WriteApplied):
            self._record_and_finish(task, "ok")
        elif isinstance(answer, SwapResult):
            self._record(task, task.start, "ok", swapped=answer)
            self._finish(task, "ok")
        elif isinstance(answer, StaleCommand | RegionNotFound) and not task.is_read:
            self._invalidate_region(region)
            self._record_and_finish(task, "unknown")
        else:
            self._handle_region_error(region, answer)
            self._schedule_retry(task, soon=not isinstance(answer, NotLeader) or answer.leader is not None)

    # ---- region cache ----

    def _find_cached_region(self, key: bytes) -> tuple[Region, Peer] | None:
        return next((found for found in self._cache if found[0].has_key(key)), None)

    def _invalidate_region(self, region: Region) -> None:
        self._cache = [found for found in self._cache if found[0].id != region.id]

    def _cache_region(self, region: Region, leader: Peer) -> None:
        self._cache = [found for found in self._cache if not found[0].overlaps(region)]
        self._cache.append((region, leader))

    def _handle_region_error(self, region: Region, error: object) -> None:
        match error:
            case NotLeader(_, leader) if leader is not None:
                self._cache_region(region, leader)
            case EpochNotMatch(regions):
                before = self._find_cached_region(region.start)
                store_id = before[1].store_id if before is not None else 0
                self._invalidate_region(region)
                for each in regions:
                    leader = each.peer_on(store_id) or (each.peers[0] if each.peers else None)
                    if leader is not None:
                        self._cache_region(each, leader)
            case _:
                self._invalidate_region(region)

    # ---- requests to PD ----

    def _locate_region(self, task: PendingOperation) -> None:
        tries = task.tries
        task.asked_us = -1  # this attempt has not reached a store, so it is safe to retry

        def on_region(answer: PdReply) -> None:
            self._update_pd_leader(answer)
            if task is not self._task or task.tries != tries:
                return
            if answer.value is None or answer.value[1] is None:
                self._schedule_retry(task, soon=False)
                return
            self._cache_region(unpack_region(answer.value[0]), unpack_peer(answer.value[1]))
            self._schedule_retry(task)

        pd = self._shared.pds[self._pd]
        self._shared.network.request(self, pd, lambda reply: pd.locate_region(task.start, reply), on_region)

    def _request_timestamp(self, task: PendingOperation) -> None:
        tries = task.tries

        def on_timestamp(answer: PdReply) -> None:
            self._update_pd_leader(answer)
            if answer.value is not None:
                self._shared.witness.record_received_timestamp(answer.value)
            if task is not self._task or task.tries != tries:
                return
            if answer.value is None:
                self._schedule_retry(task, soon=False)
            else:
                self._finish(task, "ok")

        pd, count = self._shared.pds[self._pd], 1 + self.world.random.below(3)
        floor = task.floor = self._shared.witness.last_stamp
        self._shared.network.request(self, pd, lambda reply: pd.timestamp(count, floor, reply), on_timestamp)

    def _update_pd_leader(self, answer: PdReply) -> None:
        if not answer.term:
            self._pd = answer.leader or self.world.random.pick(sorted(self._shared.pds))
