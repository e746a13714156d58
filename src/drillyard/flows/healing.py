"""Faults of a deployment are healed before it is taken down or reset. Where there is none, nothing is imported."""

from __future__ import annotations

import contextlib

from drillyard.access import Scope
from drillyard.errors import RuntimeRefusal

HEAL_S = 10.0


async def heal_faults(scope: Scope, name: str) -> None:
    """As far as that can be done now; the guard, or the next `up`, undoes what is left."""
    if scope.runtime.home.has_faults:
        from drillyard.faults.inject import heal_all

        with contextlib.suppress(RuntimeRefusal):
            await heal_all(scope.runtime, name, HEAL_S, force=True)
