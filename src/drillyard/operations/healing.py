"""Faults of a deployment are healed before it is taken down or reset. Where there is none, nothing is imported."""

from __future__ import annotations

import contextlib

from drillyard.access import ClusterAccess
from drillyard.errors import RuntimeRefusal

HEAL_S = 10.0


async def heal_faults(cluster: ClusterAccess) -> None:
    """As far as that can be done now; the guard, or the next `up`, undoes what is left."""
    if cluster.runtime.home.has_faults:
        from drillyard.faults.inject import heal_all

        with contextlib.suppress(RuntimeRefusal):
            await heal_all(cluster, HEAL_S, force=True)
