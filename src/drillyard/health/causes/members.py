"""Detectors for problems with running members: certificates, disks, file limits and store states in PD."""

from __future__ import annotations

from collections.abc import Callable

from drillyard.health.causes.cause import Found
from drillyard.health.causes.exit_rules import DISK_FULL, OPEN_FILES, TOMBSTONE
from drillyard.health.causes.progress import STALL_S
from drillyard.health.checks import PD_PROBES, HealthCheck, has_too_few_replicas
from drillyard.health.facts import Facts
from drillyard.health.log_lines import find
from drillyard.health.replicas import (
    cut_links,
    failed_writes,
    full_in_effect,
    full_stores,
    lagging,
    late_by_pd,
)
from drillyard.model.observation import (
    BAD_CERTIFICATE,
    CountSeen,
    DataPathSeen,
    Probe,
    StoreSeen,
    StoresSeen,
)
from drillyard.model.topology import FULL_REPLICAS

_DISK_FULL = (
    DISK_FULL + r'|disk ?(?:is )?(?:almost )?full\b(?! peer)[^"]*|\bnospace\b'
    r"|disk usage \w+->(?:Almost|Already)Full|(?P<over>disk usage \w+->Normal)"
)
# Match only heartbeat errors, because other tombstone messages refer to other stores.
_OWN_TOMBSTONE = rf"store heartbeat failed.*?(?P<found>{TOMBSTONE})"
# The warnings that etcd and emulated members log when an fsync takes more than a second.
_SLOW_DISK = r"slow fdatasync.*|sync duration of .*"
SILENT_STATES = ("Disconnected", "Down")
QUOTA = r"database space exceeded"
PATTERNS = (QUOTA, _DISK_FULL, OPEN_FILES, _SLOW_DISK, _OWN_TOMBSTONE)


def bad_certificate(facts: Facts) -> Found | None:
    """Detect invalid TLS files or, if the files are valid, a member that presents a bad certificate."""
    failures = ((one.member, one.failure) for one in facts.observation.each(*PD_PROBES, Probe.STORE_SELF))
    shown = {name: failure.text for name, failure in failures if failure and failure.kind == BAD_CERTIFICATE}
    problems = facts.certificates or shown
    return Found(tuple(problems), next(iter(problems.values()))) if problems else None


def by_log_line(pattern: str, *, everywhere: bool = False) -> Callable[[Facts], Found | None]:
    """Return a detector that matches if a running member logged `pattern` in the last minute.

    By default, only members that a health check reported are searched. `everywhere` searches all running members, for
    problems on one member that make checks fail on others.
    """

    def sign(facts: Facts) -> Found | None:
        named = facts.named()
        members = [one.name for one in facts.observation.started.members]
        for name in (*named, *(members if everywhere else ())):
            if name in members and facts.runs(name) and (found := find(pattern, facts.recent(name))):
                return Found((name,), found)
        return None

    return sign


def disk_full(facts: Facts) -> Found | None:
    """Detect a full disk from rejected writes, free space or the logs of running members.

    If missing replicas are the only symptom, no health check identifies the full store, so all logs are searched.
    """
    seen = facts.observation
    is_refused = any(isinstance(one.answer, DataPathSeen) and one.answer.is_disk_full for one in failed_writes(seen))
    # A real TiKV leader stops sending entries to a follower whose disk is full.
    behind = {name for _, name in lagging(seen)} | late_by_pd(seen).keys()
    in_effect = behind | full_in_effect(seen).keys()
    if full := {name: why for name, why in full_stores(seen).items() if is_refused or name in in_effect}:
        return Found(tuple(full), next(iter(full.values())))
    closed = facts.readiness.first_closed
    return by_log_line(_DISK_FULL, everywhere=closed is not None and closed.gate is HealthCheck.REPLICATED)(facts)


def slow_disk(facts: Facts) -> Found | None:
    """Detect slow fsync warnings in the logs, unless a link is cut, which a slow disk cannot explain."""
    return None if cut_links(facts.observation) else by_log_line(_SLOW_DISK, everywhere=True)(facts)


def store_is(state: str) -> Callable[[Facts], Found | None]:
    """Return a detector for running stores that PD lists in the given state."""

    def sign(facts: Facts) -> Found | None:
        stores = [(member, facts.store(member)) for member in facts.tikvs if facts.runs(member.name)]
        found = [(member.name, store) for member, store in stores if store is not None and store.state == state]
        found = [(name, store) for name, store in found if not _is_starting(facts, name, store)]
        if not found:
            return None
        since = (f"{name}: {_last_heartbeat_text(facts, store)}" for name, store in found)
        return Found(tuple(name for name, _ in found), ", ".join(since))

    return sign


def _is_starting(facts: Facts, name: str, store: StoreSeen) -> bool:
    """True if PD lists the store as Down or Disconnected only because it has just started.

    Until the first heartbeat arrives, PD lists a new store as Down and a restarted store in its previous state.
    """
    is_new = store.last_heartbeat < facts.process(name).began_at and facts.age_s(name) < STALL_S
    return is_new and store.state in SILENT_STATES


def tiflash_down(facts: Facts) -> Found | None:
    stores = (facts.observation.answer_once(Probe.STORES, StoresSeen) or StoresSeen(())).tiflash
    down = [store for store in stores if store.state in SILENT_STATES]
    since = (f"{store.name} at {store.address}: {_last_heartbeat_text(facts, store)}" for store in down)
    return Found(tuple(store.name for store in down), ", ".join(since)) if down else None


def tombstone(facts: Facts) -> Found | None:
    """Detect a running store that has been tombstoned.

    PD omits tombstones from its store list by default, so the store's log is also searched for heartbeat errors.
    """
    return store_is("Tombstone")(facts) or by_log_line(_OWN_TOMBSTONE)(facts)


def low_space(facts: Facts) -> Found | None:
    stores = [(member.name, facts.store(member)) for member in facts.tikvs]
    low = [(name, store) for name, store in stores if store is not None and store.is_low_on_space]
    if not low or not has_too_few_replicas(facts.observation):
        return None
    left = ", ".join(f"{name} has {store.available / store.capacity:.0%} left" for name, store in low)
    return Found(tuple(name for name, _ in low), left)


def too_few_stores(facts: Facts) -> Found | None:
    """Detect that max-replicas exceeds the number of stores, so replication can never complete."""
    wanted, stores = facts.observation.answer_once(Probe.MAX_REPLICAS, CountSeen), len(facts.tikvs)
    if wanted is None or wanted.count <= stores or not has_too_few_replicas(facts.observation):
        return None
    noun = "store" if stores == 1 else "stores"
    usual = FULL_REPLICAS if stores >= FULL_REPLICAS else 1
    return Found(
        found=f"{wanted.count} replicas per region, but the cluster has only {stores} {noun}",
        number=usual,
    )


def _last_heartbeat_text(facts: Facts, store: StoreSeen) -> str:
    listed = facts.observation.once(Probe.STORES)
    if not store.last_heartbeat or listed is None:
        return "no heartbeat yet"
    return f"last heartbeat {max(0.0, listed.answered_at - store.last_heartbeat):.0f} s ago"
