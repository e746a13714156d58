"""Count the requests of a drill's jobs, which are applications that run beside the main load."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from drillyard.access import ClusterAccess
from drillyard.load import progress_files
from drillyard.model.tape import RequestCounts

TAIL_BYTES = 8192  # covers several seconds of progress lines


class JobRequests:
    def __init__(self, cluster: ClusterAccess, jobs: Collection[str]) -> None:
        self._cluster = cluster
        self._counted_until = dict.fromkeys(jobs, 0.0)

    def count_new(self) -> RequestCounts | None:
        """Return the requests that the jobs have reported since the last call, or None if there was no report."""
        if not self._counted_until:
            return None
        cluster, seconds = self._cluster, []
        folder = progress_files.loads_dir(cluster.home)
        for job in progress_files.read_loads(folder, cluster.name, cluster.cluster_id, TAIL_BYTES):
            for line in job.lines if job.name in self._counted_until else ():
                if line["kind"] == "second" and line["at"] > self._counted_until[job.name]:
                    self._counted_until[job.name] = line["at"]
                    seconds.append(line)
        operations, failed = (sum(line[name] for line in seconds) for name in ("operations", "failed"))
        slower_than = sum((Counter(line["slower_than"]) for line in seconds), Counter[str]())
        return RequestCounts(operations, failed, dict(slower_than)) if seconds else None
