"""What a cluster cannot do. A drill's random choices avoid it, so a runtime accepts the drill for all seeds or none."""

from __future__ import annotations

from dataclasses import dataclass

from drillyard.drills.spec.drill import Drill


@dataclass(frozen=True, slots=True)
class UnsupportedFeatures:
    fault_kinds: frozenset[str] = frozenset()
    actions: frozenset[str] = frozenset()

    def rule_out(self, drill: Drill) -> bool:
        """True if the drill needs any of these fault kinds or actions."""
        return bool(self.fault_kinds & {fault.kind for fault in drill.faults} or self.actions & drill.reference_actions)


NOTHING = UnsupportedFeatures()
