"""Store the cluster ID next to the data, so that a different cluster on the same ports can be detected."""

from __future__ import annotations

import json
import os
from pathlib import Path

from drillyard.inputs.documents import parse_json
from drillyard.inputs.files import read_text
from drillyard.model.deployment import Deployment

FILE = "data/cluster.json"


def _id_path(deployment: Deployment) -> Path:
    return deployment.directory / FILE


def recorded_cluster_id(deployment: Deployment) -> int | None:
    """Return the cluster ID that was recorded when the cluster first became healthy, or None."""
    return read_cluster_id(deployment.directory)


def read_cluster_id(directory: Path) -> int | None:
    try:
        recorded = parse_json(read_text(directory / FILE), "the cluster id")["cluster_id"]
    except (ValueError, KeyError, TypeError):
        return None
    return recorded if isinstance(recorded, int) else None


def first_healthy_at(deployment: Deployment) -> float:
    """Return the time at which the cluster first became healthy and its ID was recorded, or 0 if it never did.

    Anything recorded under the cluster's name before that time belongs to an earlier cluster with the same name.
    """
    try:
        return _id_path(deployment).stat().st_mtime
    except OSError:
        return 0.0


def record_cluster_id(deployment: Deployment, cluster_id: int) -> None:
    path = _id_path(deployment)
    if path.parent.is_dir() and not path.exists():
        draft = path.with_name(f".{path.name}.{os.getpid()}")
        draft.write_text(json.dumps({"cluster_id": cluster_id}) + "\n")
        draft.replace(path)
