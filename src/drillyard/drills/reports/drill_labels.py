"""Tell apart the trials of different drills that have the same name."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from drillyard.model.tape import TrialEvent


def label_drills(headers: Sequence[TrialEvent]) -> list[str]:
    """Return a label for each trial's drill. Only trials with the same label may be pooled.

    The label is the drill's name, followed by its origin if the name has several. If none of a name's tapes records a
    hash, nothing shows whether their files differ, and they count as one drill.
    """
    origins = defaultdict(set)
    for header in headers:
        origins[header.drill].add(_origin(header))
    ambiguous = {header.drill for header in headers if header.drill_hash and len(origins[header.drill]) > 1}
    return [f"{one.drill} ({_origin(one)})" if one.drill in ambiguous else one.drill for one in headers]


def _origin(header: TrialEvent) -> str:
    return header.suite or (f"file {header.drill_hash}" if header.drill_hash else "unknown file")
