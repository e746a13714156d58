"""Heal injected faults before a cluster is stopped or reset. The fault code is imported only if there are faults."""

from __future__ import annotations

import contextlib

from drillyard.access import ClusterAccess
from drillyard.errors import RuntimeRefusal

HEAL_TIMEOUT_S = 10.0


async def heal_faults(cluster: ClusterAccess) -> None:
    """Try to heal all faults. Any that remain are undone later, by the fault guard or by the next `drillyard up`."""
    if cluster.runtime.home.has_faults:
        from drillyard.faults.inject import heal_all

        with contextlib.suppress(RuntimeRefusal):
            await heal_all(cluster, HEAL_TIMEOUT_S, force=True)
