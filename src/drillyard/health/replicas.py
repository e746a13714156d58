"""Finds replication problems that PD may not know about: cut links, lagging replicas, full stores and failed writes.

Health checks, failure tolerance, diagnosis and incident tracking all share these functions.
"""

from __future__ import annotations

from drillyard.model.observation import (
    Observation,
    ObservedCount,
    ObservedDataPath,
    ObservedDiskSpace,
    ObservedLinks,
    ObservedPlacement,
    ObservedProgress,
    ObservedRegions,
    ObservedStores,
    Probe,
    Reading,
)
from drillyard.model.topology import quorum

Link = tuple[str, str]  # (source member, destination member)


def find_cut_links(seen: Observation) -> list[Link]:
    """Return the network links between members that are cut.

    A link that failed the link probe does not count as cut if a test write has just been replicated over it. The link
    probe uses forwarded calls, and a real store restores its forwarding connections later than its Raft connections.
    """
    written = {name for name, write in seen.answers(Probe.LEADER_WRITE, ObservedDataPath).items() if not write.reason}
    progress = seen.answers(Probe.PROGRESS, ObservedProgress)
    proven = [{leader, other} for leader in written & progress.keys() for other in progress[leader].current]
    links = seen.answers(Probe.LINKS, ObservedLinks)
    return [(name, other) for name, own in links.items() for other in own.cut if {name, other} not in proven]


def describe_cut_link(link: Link) -> str:
    return f"{link[0]} cannot reach {link[1]}"


def find_lagging_followers(seen: Observation) -> dict[Link, str]:
    """Return a message for each (leader, follower) pair whose follower has not acknowledged the committed log."""
    return {
        (leader, name): f"{name} is behind its leader {leader} in region {progress.region_id}"
        for leader, progress in seen.answers(Probe.PROGRESS, ObservedProgress).items()
        for name in progress.behind
    }


def lag_reported_by_pd(seen: Observation) -> dict[str, str]:
    """Return a message for each member on which PD reports a pending or down voter."""
    names = seen.store_names()
    checks = filter(
        None, (seen.cluster_answer(check, ObservedCount) for check in (Probe.PENDING_PEER, Probe.DOWN_PEER))
    )
    store_ids = {store_id for check in checks for store_id in check.stores}
    for region in (seen.cluster_answer(Probe.REGIONS, ObservedRegions) or ObservedRegions(())).regions:
        if peer_ids := (*region.pending, *region.down):
            store_ids |= {peer.store_id for peer in region.voters if peer.peer_id in peer_ids}
    late = sorted(names[store_id] for store_id in store_ids if store_id in names)
    return {name: f"PD reports lagging replicas on {name}" for name in late}


def stores_with_unchecked_regions(seen: Observation) -> set[str]:
    """Return the stores that may hold regions that went unchecked because the region list was truncated."""
    regions = seen.cluster_answer(Probe.REGIONS, ObservedRegions)
    stores = seen.cluster_answer(Probe.STORES, ObservedStores)
    if regions is None or regions.is_complete or stores is None:
        return set()
    return {seen.started.member_name_at(store.address) for store in stores.stores if store.region_count}


def required_voter_counts(seen: Observation) -> tuple[int, ...]:
    """Return the different numbers of voters that regions must have, in ascending order. Empty if unknown."""
    if (reading := seen.cluster_reading(Probe.PLACEMENT)) is not None:
        return reading.answer.voter_counts if isinstance(reading.answer, ObservedPlacement) else ()
    replicas = seen.cluster_answer(Probe.MAX_REPLICAS, ObservedCount)
    return (replicas.count,) if replicas is not None else ()


def placement_totals(seen: Observation) -> ObservedPlacement | None:
    """Return the leader and voter totals, or None if they are unknown.

    If the placement probe does not apply, they follow from max-replicas and the stores' counters.
    """
    if seen.cluster_reading(Probe.PLACEMENT) is not None:
        return seen.cluster_answer(Probe.PLACEMENT, ObservedPlacement)
    regions = seen.cluster_answer(Probe.REGION_COUNT, ObservedCount)
    listed = seen.cluster_answer(Probe.STORES, ObservedStores)
    if regions is None or listed is None:
        return None
    current, counts = seen.store_names(), required_voter_counts(seen)
    return ObservedPlacement(
        leaderless=max(0, regions.count - sum(store.leader_count for store in listed.stores)),
        voters=sum(store.region_count for store in listed.stores if store.store_id in current),
        wanted=regions.count * min(counts, default=0),
        voter_counts=counts,
    )


def spare_voters(seen: Observation) -> int:
    """Return how many voters every fully replicated region can lose, or 0 if that is unknown."""
    voters = min(required_voter_counts(seen), default=1)
    return max(0, voters - quorum(voters))


def full_stores(seen: Observation) -> dict[str, str]:
    """Return the stores whose disks are full, each with a description of the evidence.

    A real leader also rejects writes when its followers are full. A rejected write is therefore only attributed to
    the leader if no store reports a lack of space.
    """
    full = {name: space.text for name, space in seen.answers(Probe.SPACE, ObservedDiskSpace).items() if space.is_full}
    answers = (reading.answer for reading in failed_writes(seen))
    return full or {
        answer.store: answer.reason
        for answer in answers
        if isinstance(answer, ObservedDataPath) and answer.is_disk_full
    }


def blocking_full_stores(seen: Observation) -> dict[str, str]:
    """Return a message for each store whose full disk blocks transactions.

    A full store blocks transactions if it leads a region or is needed for a region's quorum.
    """
    full = {name: space.text for name, space in seen.answers(Probe.SPACE, ObservedDiskSpace).items() if space.is_full}
    if not full:
        return {}
    stores = (seen.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())).stores
    leading = {seen.started.member_name_at(store.address) for store in stores if store.leader_count}
    roles = dict.fromkeys(_needed_for_quorum(seen, set(full)), "is needed for a majority")
    roles |= dict.fromkeys(leading, "leads regions")
    return {
        name: f"{name} {roles[name]} and has no space for transactions: {space}"
        for name, space in full.items()
        if name in roles
    }


def _needed_for_quorum(seen: Observation, members: set[str]) -> set[str]:
    """Return those of `members` that vote in a region that would lose its quorum if all of `members` failed.

    A region that was not fetched from PD is assumed to have replicas on any of `members`.
    """
    unread = members & stores_with_unchecked_regions(seen)
    needed = unread if len(unread) > spare_voters(seen) else set()
    names = seen.store_names()
    for region in (seen.cluster_answer(Probe.REGIONS, ObservedRegions) or ObservedRegions(())).regions:
        voters = [names.get(peer.store_id) for peer in region.voters]
        among = members.intersection(voters)
        if len(voters) - len(among) < quorum(len(voters)):
            needed |= among
    return needed


def failed_writes(seen: Observation) -> list[Reading]:
    """Return the probe writes that were rejected or got no response."""
    writes = seen.readings_for(Probe.DATA_PATH, Probe.LEADER_WRITE)
    return [write for write in writes if not isinstance(write.answer, ObservedDataPath) or write.answer.reason]
