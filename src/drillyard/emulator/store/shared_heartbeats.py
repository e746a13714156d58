"""The heartbeats of all awake regions that a store leads: one message to each other store, and one reply.

A heartbeat of its own costs two messages, and a `Ready` on both sides. With hundreds of regions that is more than their
requests cost.

Rules:
- A follower that knows the sender as its leader is only named in the reply. Any other replica takes the heartbeat as an
  ordinary message, and answers by itself.
- Heartbeats renew the leases of regions that were read lately. Who is named in the reply has then made the same promise
  as in a round of reads (see `lease`).
- A reply repeats when the heartbeats were sent, and names the term of each follower. So the sender keeps nothing, and a
  late or doubled reply cannot make a lease longer. A leader that restarts has another term.
- A leader that asks its peers to sleep sends its own heartbeats.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from msgspec import Struct

from drillyard.emulator.raft.types import Uint
from drillyard.emulator.store.envelopes import take_heartbeats
from drillyard.emulator.store.messages import Envelope
from drillyard.emulator.store.replica import Replica

MAX_HEARTBEATS = 256  # in one message, which is handled without a pause


class SharedHeartbeats(Struct, frozen=True, array_like=True, tag=3):
    sender: Uint  # stores
    to: Uint
    asked_at: float | None  # on the sender's clock; None: no promise is asked for
    envelopes: tuple[Envelope, ...]


class HeartbeatReplies(Struct, frozen=True, array_like=True, tag=4):
    sender: Uint
    to: Uint
    asked_at: float | None
    followers: tuple[tuple[Uint, Uint, Uint], ...]  # region, peer, term


def gather_heartbeats(store_id: int, replicas: Iterable[Replica], now: float) -> list[SharedHeartbeats]:
    """Takes the heartbeats of those that lead, before they tick."""
    gathered: dict[tuple[int, float | None], list[Envelope]] = defaultdict(list)
    for replica in replicas:
        if replica.raft.is_leader and not (replica.rest.is_asking or replica.is_destroyed):
            asked_at = now if replica.was_read_lately else None
            for envelope in take_heartbeats(replica):
                gathered[envelope.to.store_id, asked_at].append(envelope)
    return [
        SharedHeartbeats(store_id, to, asked_at, tuple(envelopes[first : first + MAX_HEARTBEATS]))
        for (to, asked_at), envelopes in gathered.items()
        for first in range(0, len(envelopes), MAX_HEARTBEATS)
    ]
