"""Decide which trials the comparison needs."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.drills import catalogue
from drillyard.drills.run import build_cluster_request, load_for_cluster
from drillyard.errors import Misuse
from drillyard.model.drill_expectations import REQUEST
from drillyard.runtimes.contract import UpRequest
from tools.real_servers.records import SEED, SUITE, Play

VIRTUAL = UpRequest(runtime="virtual")
REAL_SERVERS = UpRequest(runtime="local", pd_binary="pd-server", tikv_binary="tikv-server")
AGREEMENT = (Play.SOLUTION, Play.TRAP)
RANKING = (Play.EXPERT, Play.ONE_MINUTE_LATE, Play.THREE_MINUTES_LATE)


def explain_refusal(name: str, cluster: UpRequest) -> str:
    """Return why the drill cannot run on this kind of cluster, or "" if it can."""
    try:
        build_cluster_request(load_for_cluster(name, SEED, cluster), cluster)
    except Misuse as refused:
        return refused.problem
    return ""


def accepts(name: str, cluster: UpRequest) -> bool:
    return not explain_refusal(name, cluster)


def ranked_drills() -> list[str]:
    """Return every other incident, by name, of those that run on real servers and whose solution changes something."""
    drills = (catalogue.load(name, SEED) for name in catalogue.names(SUITE) if accepts(name, REAL_SERVERS))
    incidents = (drill for drill in drills if drill.page and drill.page.key != REQUEST)
    return [drill.name for drill in incidents if any(step.action for step in drill.solutions[0].steps)][::2]


def list_trials(cluster: UpRequest) -> Iterator[tuple[str, Play]]:
    """Yield the trials to run on this kind of cluster, the most important first."""
    names = [name for name in catalogue.names(SUITE) if accepts(name, cluster)]
    yield from ((name, play) for name in names for play in AGREEMENT)
    yield from ((name, play) for name in ranked_drills() if name in names for play in RANKING)
    if cluster.runtime == "local":  # the pages read the members' files and connect to their ports
        yield from ((name, Play.RUNBOOK) for name in names)
