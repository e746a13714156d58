"""Actions that read and post team notices about planned maintenance, recent changes and host status."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.parameters import MinValue
from drillyard.actions.table import action

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess


@action(changes=False)
async def notices(cluster: ClusterAccess) -> list[dict[str, Any]]:
    """Show the latest notices from other teams about planned maintenance, recent changes and host status."""
    from drillyard.operations.notices import read

    await cluster.refresh()
    return [{"ago_s": round(cluster.clock.now() - at), "text": text} for at, text in read(cluster)]


@action(effects=["maintain"], is_additive=True)
async def post_notice(
    cluster: ClusterAccess,
    text: Annotated[str, "text of the notice"],
    ago_s: Annotated[int | float, "backdate the notice by this many seconds", MinValue(0)] = 0,
) -> str:
    """Post a notice for other teams."""
    from drillyard.operations.notices import post

    post(cluster, text, ago_s)
    return "It is posted."
