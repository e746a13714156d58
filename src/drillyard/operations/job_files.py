"""Store a generated trial's jobs in the cluster's directory."""

from __future__ import annotations

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache

import msgspec

from drillyard.access import ClusterAccess
from drillyard.model.jobs import JobFiles

FILE_NAME = "jobs.json"
_DECODER = msgspec.json.Decoder(JobFiles)
_decode_for_reading = lru_cache(maxsize=1)(_DECODER.decode)


def read_jobs(cluster: ClusterAccess) -> JobFiles:
    """Return the jobs, of which an ordinary cluster has none. The result is shared, and must not be modified."""
    try:
        return _decode_for_reading((cluster.deployment.directory / FILE_NAME).read_bytes())
    except FileNotFoundError:
        return JobFiles()


def write_jobs(cluster: ClusterAccess, files: JobFiles) -> None:
    path = cluster.deployment.directory / FILE_NAME
    path.with_suffix(".new").write_bytes(msgspec.json.encode(files))
    path.with_suffix(".new").replace(path)


@contextmanager
def editing_jobs(cluster: ClusterAccess) -> Iterator[JobFiles]:
    """Save the block's changes. It must not `await`, because it holds a lock that a person's commands also take."""
    path = cluster.deployment.directory / FILE_NAME
    with path.with_suffix(".lock").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        files = _DECODER.decode(path.read_bytes())
        yield files
        write_jobs(cluster, files)


def record_config_edit(cluster: ClusterAccess, member: str) -> None:
    """A file's real time would differ from the trial's clock."""
    if read_jobs(cluster).jobs:
        with editing_jobs(cluster) as files:
            files.config_edits[member] = cluster.clock.now()
