"""Store notices about a cluster in a JSON Lines file, which is deleted together with the cluster's data."""

from __future__ import annotations

import json
from contextlib import suppress

from drillyard.access import ClusterAccess
from drillyard.inputs.files import read_lines

FILE = "notices.jsonl"
MAX_NOTICES = 50


def post(cluster: ClusterAccess, text: str, ago_s: float = 0.0) -> None:
    with (cluster.deployment.directory / FILE).open("a", encoding="utf-8") as file:
        file.write(json.dumps([cluster.clock.now() - ago_s, text]) + "\n")


def read(cluster: ClusterAccess) -> list[tuple[float, str]]:
    """Return the latest notices as (time, text) pairs, newest first. Corrupt lines are skipped."""
    path, found = cluster.deployment.directory / FILE, []
    for line in read_lines(path) if path.exists() else ():
        with suppress(ValueError, TypeError):
            at, text = json.loads(line)
            found.append((float(at), str(text)))
    return sorted(found, reverse=True)[:MAX_NOTICES]
