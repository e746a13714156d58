"""Detectors for problems with running members: certificates, disks, file limits and store states in PD."""

from __future__ import annotations

from collections.abc import Callable

from drillyard.health.causes.cause import RuleMatch
from drillyard.health.causes.exit_rules import DISK_FULL, OPEN_FILES, TOMBSTONE
from drillyard.health.causes.progress import STALL_S
from drillyard.health.checks import PD_PROBES, HealthCheck, has_too_few_replicas
from drillyard.health.facts import DiagnosisInput
from drillyard.health.log_lines import search_log
from drillyard.health.replicas import (
    blocking_full_stores,
    failed_writes,
    find_cut_links,
    find_lagging_followers,
    full_stores,
    lag_reported_by_pd,
)
from drillyard.model.observation import (
    BAD_CERTIFICATE,
    SILENT_STATES,
    ObservedDataPath,
    ObservedStore,
    ObservedStores,
    Probe,
)

_DISK_FULL = (
    DISK_FULL + r'|disk ?(?:is )?(?:almost )?full\b(?! peer)[^"]*|\bnospace\b'
    r"|disk usage \w+->(?:Almost|Already)Full|(?P<over>disk usage \w+->Normal)"
)
# Match only heartbeat errors, because other tombstone messages refer to other stores.
_OWN_TOMBSTONE = rf"store heartbeat failed.*?(?P<found>{TOMBSTONE})"
# The warnings that etcd and emulated members log when an fsync takes more than a second.
_SLOW_DISK = r"slow fdatasync.*|sync duration of .*"
QUOTA = r"database space exceeded"
PATTERNS = (QUOTA, _DISK_FULL, OPEN_FILES, _SLOW_DISK, _OWN_TOMBSTONE)


def detect_bad_certificate(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect invalid TLS files or, if the files are valid, a member that presents a bad certificate."""
    failures = (
        (reading.member, reading.failure) for reading in facts.observation.readings_for(*PD_PROBES, Probe.STORE_SELF)
    )
    shown = {name: failure.text for name, failure in failures if failure and failure.kind == BAD_CERTIFICATE}
    problems = facts.certificates or shown
    return RuleMatch(tuple(problems), next(iter(problems.values()))) if problems else None


def make_log_detector(pattern: str, *, everywhere: bool = False) -> Callable[[DiagnosisInput], RuleMatch | None]:
    """Return a detector that matches if a running member logged `pattern` in the last minute.

    By default, the detector searches only the logs of members that keep a health check from passing. Set `everywhere`
    to search all running members. Use it if a problem on one member makes the checks fail on other members.
    """

    def detect(facts: DiagnosisInput) -> RuleMatch | None:
        named = facts.failing_members()
        members = [member.name for member in facts.observation.started.members]
        for name in (*named, *(members if everywhere else ())):
            if (
                name in members
                and facts.is_active(name)
                and (found := search_log(pattern, facts.recent_log_lines(name)))
            ):
                return RuleMatch((name,), found)
        return None

    return detect


def detect_full_disk(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect a full disk from rejected writes, free space or the logs of running members.

    If missing replicas are the only symptom, no health check identifies the full store, so all logs are searched.
    """
    seen = facts.observation
    is_refused = any(
        isinstance(reading.answer, ObservedDataPath) and reading.answer.is_disk_full for reading in failed_writes(seen)
    )
    # A real TiKV leader stops sending entries to a follower whose disk is full.
    behind = {name for _, name in find_lagging_followers(seen)} | lag_reported_by_pd(seen).keys()
    in_effect = behind | blocking_full_stores(seen).keys()
    if full := {name: why for name, why in full_stores(seen).items() if is_refused or name in in_effect}:
        return RuleMatch(tuple(full), next(iter(full.values())))
    closed = facts.readiness.first_closed
    return make_log_detector(_DISK_FULL, everywhere=closed is not None and closed.gate is HealthCheck.REPLICATED)(facts)


def detect_slow_disk(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect slow fsync warnings in the logs.

    Report nothing if a network link is cut, because a slow disk cannot explain a cut link.
    """
    return None if find_cut_links(facts.observation) else make_log_detector(_SLOW_DISK, everywhere=True)(facts)


def make_store_state_detector(state: str) -> Callable[[DiagnosisInput], RuleMatch | None]:
    """Return a detector for running stores that PD lists in the given state."""

    def detect(facts: DiagnosisInput) -> RuleMatch | None:
        stores = [(member, facts.store(member)) for member in facts.tikvs if facts.is_active(member.name)]
        found = [(member.name, store) for member, store in stores if store is not None and store.state == state]
        found = [(name, store) for name, store in found if not _is_starting(facts, name, store)]
        listed = facts.observation.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())
        found = [(name, store) for name, store in found if store.store_id not in listed.draining]
        if not found:
            return None
        since = (f"{name}: {_last_heartbeat_text(facts, store)}" for name, store in found)
        return RuleMatch(tuple(name for name, _ in found), ", ".join(since))

    return detect


def _is_starting(facts: DiagnosisInput, name: str, store: ObservedStore) -> bool:
    """True if the store is listed as Down or Disconnected only because its process has just started.

    Until the first heartbeat arrives, PD shows a new store as Down, and keeps showing a restarted store's old state.
    """
    is_new = store.last_heartbeat < facts.member_state(name).began_at and facts.uptime_s(name) < STALL_S
    return is_new and store.state in SILENT_STATES


def detect_tiflash_down(facts: DiagnosisInput) -> RuleMatch | None:
    stores = (facts.observation.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())).tiflash
    down = [store for store in stores if store.state in SILENT_STATES]
    since = (f"{store.name} at {store.address}: {_last_heartbeat_text(facts, store)}" for store in down)
    return RuleMatch(tuple(store.name for store in down), ", ".join(since)) if down else None


def detect_tombstone(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect a running store that has been tombstoned.

    PD omits tombstones from its store list by default, so the store's log is also searched for heartbeat errors.
    """
    return make_store_state_detector("Tombstone")(facts) or make_log_detector(_OWN_TOMBSTONE)(facts)


def detect_low_space(facts: DiagnosisInput) -> RuleMatch | None:
    stores = [(member.name, facts.store(member)) for member in facts.tikvs]
    low = [(name, store) for name, store in stores if store is not None and store.is_low_on_space]
    if not low or not has_too_few_replicas(facts.observation):
        return None
    left = ", ".join(f"{name} has {store.available / store.capacity:.0%} left" for name, store in low)
    return RuleMatch(tuple(name for name, _ in low), left)


def detect_too_few_stores(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect that regions need more voters than there are stores, so replication can never complete."""
    wanted, stores = max(facts.voter_counts, default=0), len(facts.tikvs)
    if wanted <= stores or not has_too_few_replicas(facts.observation):
        return None
    noun = "store" if stores == 1 else "stores"
    scope = "per region" if len(facts.voter_counts) == 1 else "in some regions"
    found = f"{wanted} replicas {scope}, but the cluster has only {stores} {noun}"
    return RuleMatch(found=found, number=wanted)


def _last_heartbeat_text(facts: DiagnosisInput, store: ObservedStore) -> str:
    listed = facts.observation.cluster_reading(Probe.STORES)
    if not store.last_heartbeat or listed is None:
        return "no heartbeat yet"
    return f"last heartbeat {max(0.0, listed.answered_at - store.last_heartbeat):.0f} s ago"
