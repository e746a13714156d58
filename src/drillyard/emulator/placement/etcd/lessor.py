"""Tracks when etcd leases expire. Only the leader does this, using its own clock.

A lease expires one TTL after it was granted or last renewed. A new leader resets every lease to its full TTL plus a
grace period, because clients could not renew during the election. An expired lease is revoked through a Raft command,
and cannot be renewed or used in the meantime.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct


class Lease(Struct, frozen=True):
    """An etcd lease in the replicated state. If a lease id is reused, object identity tells the two leases apart."""

    ttl_s: int


class _LeaseExpiry(Struct, frozen=True):
    lease: Lease
    end_s: float


class Lessor:
    def __init__(self, leases: Mapping[int, Lease], now_s: float, extra_s: float) -> None:
        """Start tracking `leases`, a live reference to the lease table in the replicated state."""
        self._leases = leases
        self._expiries = {
            number: _LeaseExpiry(lease, now_s + lease.ttl_s + extra_s) for number, lease in leases.items()
        }

    def remaining_s(self, number: int, now_s: float) -> float | None:
        """Return the lease's remaining seconds (0 or less once expired), or None if the lease does not exist."""
        lease = self._leases.get(number)
        return None if lease is None else self._get_expiry(number, lease, now_s).end_s - now_s

    def renew(self, number: int, now_s: float) -> bool:
        """Reset the lease to its full TTL. Return False if it has expired or does not exist."""
        left_s = self.remaining_s(number, now_s)
        if left_s is None or left_s <= 0:
            return False
        lease = self._leases[number]
        self._expiries[number] = _LeaseExpiry(lease, now_s + lease.ttl_s)
        return True

    def expired_ids(self, now_s: float) -> list[int]:
        """Return the ids of the expired leases.

        Call this frequently, because a new lease's TTL starts only when the lessor first sees the lease.
        """
        if len(self._expiries) > len(self._leases):
            self._expiries = {number: term for number, term in self._expiries.items() if number in self._leases}
        return [
            number for number, lease in self._leases.items() if self._get_expiry(number, lease, now_s).end_s <= now_s
        ]

    def _get_expiry(self, number: int, lease: Lease, now_s: float) -> _LeaseExpiry:
        term = self._expiries.get(number)
        if term is None or term.lease is not lease:
            term = self._expiries[number] = _LeaseExpiry(lease, now_s + lease.ttl_s)
        return term
