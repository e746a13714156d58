"""Changes the suggested fix for a diagnosed cause if the default fix would destroy data.

The diagnosis rules assume that other members hold a copy of the failed member's data. They also assume that a store
with a duplicate address is new and empty. If either assumption is false, `drillyard replace` is the wrong fix.
"""

from __future__ import annotations

from dataclasses import replace

from drillyard.health.causes.cause import Cause
from drillyard.health.causes.exit_diagnosis import find_rejected_store_id
from drillyard.health.causes.exit_rules import DUPLICATE_ADDRESS, EXIT_RULES
from drillyard.health.facts import DiagnosisInput
from drillyard.model.observation import ObservedCount, ObservedStores, Probe

_FIXED_BY_REPLACE = {rule.name for rule in EXIT_RULES if rule.is_replaced and rule.name != "store-tombstone"}


def adjust_data_advice(cause: Cause, facts: DiagnosisInput) -> Cause:
    return _advise_on_moved_data(cause, facts) or _advise_on_only_copy(cause, facts) or cause


def _advise_on_moved_data(cause: Cause, facts: DiagnosisInput) -> Cause | None:
    """Return the cause with a corrected explanation and fix if a store was started with another store's data.

    The sign of this mix-up is that PD rejected a store ID that is already registered at a different address. The data
    itself is intact.
    """
    ended = next((end for end in facts.ends if end.name in cause.members), None)
    if cause.name != DUPLICATE_ADDRESS or ended is None:
        return None
    listed = facts.observation.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())
    own = next((store for store in listed.stores if store.store_id == find_rejected_store_id(ended)), None)
    if own is None:
        return None
    owner = facts.observation.started.member_name_at(own.address)
    return replace(
        cause,
        text=f"{ended.name} was started with the data of store {own.store_id}, which belongs to {owner}",
        data="nothing was written, and the data is not damaged",
        fix=f"move each data directory back to its own store, then run `drillyard start {ended.name}{facts.option}`",
    )


def _advise_on_only_copy(cause: Cause, facts: DiagnosisInput) -> Cause | None:
    if cause.name not in _FIXED_BY_REPLACE or not all(_has_only_copy(name, facts) for name in cause.members):
        return None
    empty = f"`drillyard down --delete-data{facts.option}`, then `drillyard up{facts.option}`"
    fix = f"restore its data from a backup, or start over with an empty cluster: {empty}"
    return replace(cause, data="no other member has a copy of its data", fix=fix)


def _has_only_copy(name: str, facts: DiagnosisInput) -> bool:
    if any(pd.name == name for pd in facts.pds):
        return len(facts.pds) == 1
    replicas = facts.observation.cluster_answer(Probe.MAX_REPLICAS, ObservedCount)
    return len(facts.tikvs) == 1 or (replicas is not None and replicas.count == 1)
