"""What the members show and PD does not know: cut links, replicas that are behind, full stores, failed writes.

Gates, survivability, causes and incidents all read these.
"""

from __future__ import annotations

from drillyard.observation import (
    DataPathSeen,
    LinksSeen,
    Observation,
    Probe,
    ProgressSeen,
    Reading,
    SpaceSeen,
    StoresSeen,
)

Link = tuple[str, str]  # from one member to another


def cut_links(seen: Observation) -> list[Link]:
    """A link over which a probe write was just replicated is not cut: a real store reconnects later for forwarded calls
    than for Raft."""
    written = {name for name, write in seen.answers(Probe.LEADER_WRITE, DataPathSeen).items() if not write.reason}
    progress = seen.answers(Probe.PROGRESS, ProgressSeen)
    proven = [{leader, other} for leader in written & progress.keys() for other in progress[leader].current]
    links = seen.answers(Probe.LINKS, LinksSeen)
    return [(name, other) for name, own in links.items() for other in own.cut if {name, other} not in proven]


def link_text(link: Link) -> str:
    return f"{link[0]} does not reach {link[1]}"


def lagging(seen: Observation) -> dict[Link, str]:
    """From a leader to each member whose replica has not confirmed its log, with a sentence."""
    return {
        (leader, name): f"{name} is behind its leader {leader} in region {progress.region_id}"
        for leader, progress in seen.answers(Probe.PROGRESS, ProgressSeen).items()
        for name in progress.behind
    }


def full_stores(seen: Observation) -> dict[str, str]:
    """Each with the evidence. A real leader also refuses writes when its followers are full, so a refusal counts
    against the leader only when no store shows too little space."""
    full = {name: space.text for name, space in seen.answers(Probe.SPACE, SpaceSeen).items() if space.is_full}
    answers = (reading.answer for reading in failed_writes(seen))
    return full or {one.store: one.reason for one in answers if isinstance(one, DataPathSeen) and one.is_disk_full}


def full_leaders(seen: Observation) -> dict[str, str]:
    """The stores that lead regions and have too little space for a transaction, each with the evidence."""
    stores = (seen.answer_once(Probe.STORES, StoresSeen) or StoresSeen(())).stores
    leading = {seen.started.name_at(store.address) for store in stores if store.leader_count}
    spaces = seen.answers(Probe.SPACE, SpaceSeen)
    return {name: space.text for name, space in spaces.items() if space.is_full and name in leading}


def failed_writes(seen: Observation) -> list[Reading]:
    """The probe writes that were refused or not answered."""
    writes = seen.each(Probe.DATA_PATH, Probe.LEADER_WRITE)
    return [one for one in writes if not isinstance(one.answer, DataPathSeen) or one.answer.reason]
