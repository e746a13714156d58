"""Batch the Raft heartbeats of all awake leaders into one message and one reply per destination store.

An individual heartbeat costs two messages and a `Ready` on each side. With hundreds of regions, individual heartbeats
would cost more than serving client requests.

- A follower that already recognises the sender as its leader is simply listed in the batched reply. Any other replica
  handles the heartbeat as an ordinary message and replies individually.
- Heartbeats renew the leases of recently read regions. Each follower listed in the reply then promises not to vote
  for another candidate during the lease (see `lease`).
- The reply echoes the send time and includes each follower's term. The sender therefore keeps no state, and a late or
  duplicate reply cannot extend a lease. After a restart, a leader has a different term.
- A leader that is requesting hibernation sends individual heartbeats.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from msgspec import Struct

from drillyard.emulator.raft.types import Uint
from drillyard.emulator.store.envelopes import take_heartbeats
from drillyard.emulator.store.messages import Envelope
from drillyard.emulator.store.replica import Replica

MAX_HEARTBEATS = 256  # limit per message, because a message is handled without yielding


class BatchedHeartbeats(Struct, frozen=True, array_like=True, tag=3):
    sender: Uint  # `sender` and `to` are store ids
    to: Uint
    asked_at: float | None  # send time on the sender's clock, or None if no lease renewal is requested
    envelopes: tuple[Envelope, ...]


class HeartbeatReplies(Struct, frozen=True, array_like=True, tag=4):
    sender: Uint
    to: Uint
    asked_at: float | None
    followers: tuple[tuple[Uint, Uint, Uint], ...]  # (region id, peer id, term)


def gather_heartbeats(store_id: int, replicas: Iterable[Replica], now: float) -> list[BatchedHeartbeats]:
    """Collect the leaders' heartbeats into batches by destination store. Call this before ticking the replicas."""
    gathered: dict[tuple[int, float | None], list[Envelope]] = defaultdict(list)
    for replica in replicas:
        if replica.raft.is_leader and not (replica.rest.is_asking or replica.is_destroyed):
            asked_at = now if replica.was_read_recently else None
            for envelope in take_heartbeats(replica):
                gathered[envelope.to.store_id, asked_at].append(envelope)
    return [
        BatchedHeartbeats(store_id, to, asked_at, tuple(envelopes[first : first + MAX_HEARTBEATS]))
        for (to, asked_at), envelopes in gathered.items()
        for first in range(0, len(envelopes), MAX_HEARTBEATS)
    ]
