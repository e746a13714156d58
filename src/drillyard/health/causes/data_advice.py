"""Adapts a cause's fix to the state of the cluster.

A rule's own fix must be safe on any cluster, so it often gives advice in words. This module adds a command where the
observation shows that the command is available and loses nothing. A step that discards data, or that overrides
someone's decision, is left to the cluster's owner and is never printed as a command that can be pasted.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from drillyard.health.causes.cause import Cause, join_names
from drillyard.health.causes.exit_diagnosis import diagnose_exit, find_rejected_store_id
from drillyard.health.causes.exit_rules import DUPLICATE_ADDRESS, EXIT_RULES, PD_REMOVED, REMOVED_PD_FIX
from drillyard.health.facts import DiagnosisInput
from drillyard.health.log_lines import last_run_lines, search_log
from drillyard.health.survivability import compute_survivability
from drillyard.model.member import Ability
from drillyard.model.observation import ObservedStores, Probe
from drillyard.model.topology import Role

MAX_USUAL_REPLICAS = 5  # a higher count is more likely a mistake than a reason to start that many stores
_FIXED_BY_REPLACE = {rule.name for rule in EXIT_RULES if rule.is_replaced}
_LAST_RESORTS = {Role.PD: "force-new-cluster", Role.TIKV: "remove-failed-stores"}


def adjust_data_advice(cause: Cause, facts: DiagnosisInput) -> Cause:
    advise = _ADVISERS.get(cause.name)
    return advise(cause, facts) if advise else cause


# ---- Members without usable data ----


def _advise_on_rejected_store(cause: Cause, facts: DiagnosisInput) -> Cause:
    """Advise on a store that PD rejects as a duplicate. Its old data may be intact, so it is not replaced here.

    If PD lists the rejected store ID at a different address, the store was started with another store's data.
    """
    ended = next(end for end in facts.ends if end.name in cause.members)
    listed = facts.observation.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())
    own = next((store for store in listed.stores if store.store_id == find_rejected_store_id(ended)), None)
    if own is None:
        return _advise_on_missing_copies(cause, facts) or cause
    owner = facts.observation.started.member_name_at(own.address)
    return replace(
        cause,
        text=f"{ended.name} was started with the data of store {own.store_id}, which belongs to {owner}",
        data="nothing was written, and the data is not damaged",
        fix=f"move each data directory back to its own store, then run `drillyard start {ended.name}{facts.option}`",
    )


def _advise_on_unusable_data(cause: Cause, facts: DiagnosisInput) -> Cause:
    """Suggest `drillyard replace` only if the other members are known to have a quorum."""
    ended = next(end for end in facts.ends if end.name in cause.members)
    if search_log(PD_REMOVED, last_run_lines(ended.lines)):
        return replace(cause, fix=REMOVED_PD_FIX)
    if advice := _advise_on_missing_copies(cause, facts):
        return advice
    member = ended.member
    if Ability.REPLACE in member.abilities and compute_survivability(facts.observation).is_known(member.role):
        return replace(cause, fix=f"`drillyard replace {member.name}{facts.option}`")
    return cause


def _advise_on_missing_copies(cause: Cause, facts: DiagnosisInput) -> Cause | None:
    """Return the advice for a member whose data cannot be rebuilt from the others, or None if nothing shows that."""
    name = cause.members[0]
    role = Role.PD if any(pd.name == name for pd in facts.pds) else Role.TIKV
    others = [member.name for member in facts.observation.started.members_with_role(role) if member.name != name]
    if not others or (role is Role.TIKV and 1 in facts.voter_counts):
        fix = f"keep all data directories, and ask the cluster's owner for {name}'s original data or a backup"
        if role is Role.PD:
            fix += "; without either, PD can be rebuilt from the stores (see the action `pd-recover`)"
        if others and len(facts.voter_counts) > 1:
            return replace(cause, data="some regions have a single voter, so it may hold their only copy", fix=fix)
        return replace(cause, data="no other member has a copy of its data", fix=fix)
    if facts.is_down or not compute_survivability(facts.observation).of(role).lost.count:
        return None
    if intact := [other for other in others if facts.is_gone(other) and _can_return(other, facts)]:
        verbs = {other: "resume" if facts.member_state(other).running else "start" for other in intact}
        commands = join_names(f"`drillyard {verb} {other}{facts.option}`" for other, verb in verbs.items())
        fix = f"restore the quorum before you change {name}: {commands}"
    else:
        fix = (
            "keep all data directories, and ask the cluster's owner whether the unavailable members or their disks can "
            f"be brought back; the last resort can lose writes (see the action {_LAST_RESORTS[role]})"
        )
    return replace(cause, data="the available members have no quorum, and may lack the latest writes", fix=fix)


def _can_return(name: str, facts: DiagnosisInput) -> bool:
    """True unless the member exited with an error that would stop it again."""
    causes = (diagnose_exit(end) for end in facts.ends if end.name == name)
    return all(cause is None or cause.name == "killed" for cause in causes)


# ---- Advice that depends on who manages the cluster ----


def _advise_on_too_few_stores(cause: Cause, facts: DiagnosisInput) -> Cause:
    wanted = max(facts.voter_counts, default=None)
    if facts.is_attached or wanted is None or wanted > MAX_USUAL_REPLICAS:
        return cause
    return replace(cause, fix=f"add stores: `drillyard act add-stores tikv={wanted}{facts.option}`")


def _advise_on_links(cause: Cause, facts: DiagnosisInput) -> Cause:
    if facts.is_attached or not cause.members or not facts.is_active(name := cause.members[0]):
        return cause
    return replace(cause, fix=f"{cause.fix}; `drillyard act ping member={name}{facts.option}` tests {name}'s links")


def _advise_on_lost_quorum(cause: Cause, facts: DiagnosisInput) -> Cause:
    if not facts.is_attached:
        return cause
    further = "if that fails, check the members' hosts and logs, and ask their owner whether the data can come back"
    return replace(cause, fix=f"{cause.fix}; {further}")


_ADVISERS: dict[str, Callable[[Cause, DiagnosisInput], Cause]] = {
    DUPLICATE_ADDRESS: _advise_on_rejected_store,
    "too-few-stores": _advise_on_too_few_stores,
    **dict.fromkeys(_FIXED_BY_REPLACE, _advise_on_unusable_data),
    **dict.fromkeys(("link-cut", "not-serving", "store-disconnected", "store-down"), _advise_on_links),
    **dict.fromkeys(("pd-quorum-lost", "region-quorum-lost"), _advise_on_lost_quorum),
}
