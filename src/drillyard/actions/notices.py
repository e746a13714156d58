"""Actions on the notices of the people who run a cluster: planned work, recent changes, news of hosts."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.parameters import Least
from drillyard.actions.table import action

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess


@action(changes=False)
async def notices(cluster: ClusterAccess) -> list[dict[str, Any]]:
    """Show the latest notices of other teams: planned work, recent changes, news of hosts."""
    from drillyard.operations.notices import read

    await cluster.refresh()
    return [{"ago_s": round(cluster.clock.now() - at), "text": text} for at, text in read(cluster)]


@action()
async def post_notice(
    cluster: ClusterAccess,
    text: Annotated[str, "what others should know"],
    ago_s: Annotated[int | float, "how long ago it happened", Least(0)] = 0,
) -> str:
    """Add a notice."""
    from drillyard.operations.notices import post

    post(cluster, text, ago_s)
    return "It is posted."
