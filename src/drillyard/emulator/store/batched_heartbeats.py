"""Batch the Raft heartbeats of all awake leaders into one message and one reply per destination store.

An individual heartbeat costs two messages and a `Ready` on each side. With hundreds of regions, individual heartbeats
would cost more than serving client requests.

- A follower that already recognises the sender as its leader is simply listed in the batched reply. Any other replica
  handles the heartbeat as an ordinary message and replies individually.
- Heartbeats renew the leases of recently read regions. Their followers then promise not to vote
  for another candidate during the lease (see `lease`).
- The reply echoes the send time and includes each follower's term. The sender therefore keeps no state, and a late or
  duplicate reply cannot extend a lease. After a restart, a leader has a different term.
- A heartbeat can request hibernation. The reply lists the regions whose follower has agreed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from msgspec import Struct

from drillyard.emulator.raft.types import Uint
from drillyard.emulator.store.envelopes import take_heartbeats
from drillyard.emulator.store.messages import Envelope
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.store_liveness import StorePulse

MAX_HEARTBEATS = 256  # limit per message, because a message is handled without yielding


class BatchedHeartbeats(Struct, frozen=True, array_like=True, tag=3):
    sender: Uint  # `sender` and `to` are store ids
    to: Uint
    asked_at: float | None  # send time on the sender's clock, or None if no lease renewal is requested
    envelopes: tuple[Envelope, ...]
    without_lease: frozenset[Uint] = frozenset()  # the regions that ask for no renewal even though `asked_at` is set
    pulse: StorePulse | None = None


class HeartbeatReplies(Struct, frozen=True, array_like=True, tag=4):
    sender: Uint
    to: Uint
    asked_at: float | None
    followers: tuple[tuple[Uint, Uint, Uint], ...]  # (region id, peer id, term)
    hibernating: frozenset[Uint] = frozenset()  # the regions in `followers` whose replica now hibernates
    without_lease: frozenset[Uint] = frozenset()  # the regions in `followers` that made no promise


def gather_heartbeats(
    store_id: int, replicas: Iterable[Replica], now: float, pulses: list[StorePulse]
) -> list[BatchedHeartbeats]:
    """Collect the leaders' heartbeats into batches by destination store. Call this before ticking the replicas.

    A batch also carries a pulse that is waiting for the same store, and that pulse is removed from `pulses`.
    """
    gathered: dict[int, list[Envelope]] = defaultdict(list)
    renewing: set[int] = set()
    for replica in replicas:
        if replica.raft.is_leader and not replica.is_destroyed:
            if not replica.rest.is_asking and replica.was_read_recently:
                renewing.add(replica.region.id)
            for envelope in take_heartbeats(replica):
                gathered[envelope.to.store_id].append(envelope)
    batches = []
    for to, envelopes in gathered.items():
        for first in range(0, len(envelopes), MAX_HEARTBEATS):
            some = tuple(envelopes[first : first + MAX_HEARTBEATS])
            others = frozenset([envelope.region_id for envelope in some]) - renewing
            asked_at, without_lease = (now, others) if renewing and len(others) < len(some) else (None, frozenset())
            batches.append(BatchedHeartbeats(store_id, to, asked_at, some, without_lease, _take_pulse(pulses, to)))
    return batches


def _take_pulse(pulses: list[StorePulse], to: int) -> StorePulse | None:
    for place, pulse in enumerate(pulses):
        if pulse.to == to:
            return pulses.pop(place)
    return None
