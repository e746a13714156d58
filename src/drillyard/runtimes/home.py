"""The Drillyard home directory, which holds the state of all of a user's clusters.

Each cluster has a directory `deployments/<name>/`, in which the name of the plan file identifies the runtime. Cluster
names and ports are unique across runtimes, and a cluster keeps its ports while it is down. Ports are allocated under
a single lock.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from drillyard.errors import Busy, Misuse, PlanUnreadable
from drillyard.model.deployment import StopReport
from drillyard.runtimes import owners, registry
from drillyard.runtimes.contract import StoredPlan
from drillyard.runtimes.owners import OrphanedCluster, Ownership
from drillyard.system import locks, markers

DEPLOYMENT_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,31}")
PLAN_FILES = tuple(entry.plan_file for entry in registry.RUNTIMES.values())


def default_home() -> Path:
    """Return DRILLYARD_HOME if it is set, otherwise the platform's user state directory."""
    asked = os.environ.get("DRILLYARD_HOME")
    if asked:
        return Path(asked).expanduser().absolute()
    import platformdirs

    return Path(platformdirs.user_state_dir("drillyard"))


def check_name(name: str) -> str:
    if not DEPLOYMENT_NAME.fullmatch(name):
        raise Misuse(f"{name!r} is not a valid cluster name", "use 1 to 32 lowercase letters, digits, '-' or '_'")
    return name


class Home:
    def __init__(self, root: Path | None = None) -> None:
        self.root = (root or default_home()).absolute()
        self._owned: dict[str, Ownership] = {}

    def directory(self, name: str) -> Path:
        return self.root / "deployments" / check_name(name)

    @property
    def has_faults(self) -> bool:
        """True if any fault is active.

        The check is cheap, because it only looks for the fault ledger's marker file.
        """
        return markers.exists(self.root / "faults.open")

    def cluster_names(self, *files: str) -> tuple[str, ...]:
        """Return the names of the clusters that have a plan file, whether valid or corrupt.

        If `files` is given, only plan files with those names count.
        """
        found = {path.parent.name for file in files or PLAN_FILES for path in self.root.glob(f"deployments/*/{file}")}
        return tuple(sorted(found))

    def reserved_ports(self, but: str) -> dict[int, str]:
        """Return the ports reserved by all clusters except the cluster named `but`. Corrupt plan files are skipped."""
        reserved: dict[int, str] = {}
        for name in self.cluster_names():
            if name != but:
                directory, owned = self.directory(name), {}
                with contextlib.suppress(PlanUnreadable):
                    plan: StoredPlan | None = registry.entry_for_directory(directory).module("plans").load(directory)
                    owned = plan.reserved_ports if plan else {}
                reserved |= {port: f"{member} of cluster {name!r}" for port, member in owned.items()}
        return reserved

    @contextmanager
    def planning_lock(self) -> Iterator[None]:
        self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        with locks.hold_lock(self.root / "ports.lock"):
            yield

    @contextmanager
    def own_cluster(self, name: str, *, may_exist: bool = False) -> Iterator[None]:
        """Tie a cluster's lifetime to this process for the duration of the block.

        If the process dies inside the block, the cluster's members and data are cleaned up. Leaving the block only
        gives up ownership, and does not stop or delete anything.
        """
        directory = self.directory(name)
        with self.planning_lock():
            if not may_exist and name in self.cluster_names():
                raise Busy(f"cluster {name!r} belongs to another program", "use another name")
            ownership = self._owned[name] = Ownership(directory)
        try:
            yield
        finally:
            if self._owned.get(name) is ownership:
                del self._owned[name]
            ownership.release()

    def is_owned(self, name: str) -> bool:
        """True if this process owns the cluster. An owned cluster is removed if its owning process dies."""
        return name in self._owned and self._owned[name].is_valid

    def clear_dead_owner(self, name: str) -> None:
        """Forget the process that owned the cluster, if that process has exited.

        Call this before reusing the cluster, or the cluster could be removed as an orphan.
        """
        directory = self.directory(name)
        if name not in self._owned and (directory / owners.FILE).exists():
            with self.planning_lock():
                orphan = owners.find_orphan(directory)
            if orphan is not None:
                with contextlib.closing(orphan):
                    orphan.clear_owner()

    def owner_exit_fd(self, name: str) -> int | None:
        """Return a file descriptor that reaches EOF when this process exits.

        Return None if this process does not own the cluster.
        """
        return self._owned[name].lifeline if name in self._owned else None

    def orphans(self) -> tuple[OrphanedCluster, ...]:
        """Return the clusters whose owning process has exited. The caller must close each `OrphanedCluster`."""
        if not any(self.root.glob(f"deployments/*/{owners.FILE}")):
            return ()
        with self.planning_lock():
            found = [owners.find_orphan(path.parent) for path in sorted(self.root.glob(f"deployments/*/{owners.FILE}"))]
        return tuple(orphan for orphan in found if orphan is not None)


def hidden_data_dir(directory: Path) -> Path:
    """Return the directory in which an injected fault hides a member's data.

    The location is outside the cluster directory, so the operator in a trial cannot see the data.
    """
    return directory.parents[1] / "aside" / directory.name


def remove_data(directory: Path, report: StopReport) -> StopReport:
    """Delete everything in the cluster directory except evidence bundles.

    The plan and the owner file are deleted last, so that an interrupted removal can be resumed.
    """
    shutil.rmtree(hidden_data_dir(directory), ignore_errors=True)
    evidence = directory / "evidence"
    with contextlib.suppress(OSError):  # fails if the directory contains evidence bundles
        evidence.rmdir()
    kept = (evidence,) if evidence.is_dir() else ()
    parts = sorted(path for path in directory.iterdir() if path != evidence)
    last = (*PLAN_FILES, "command.lock", owners.FILE)
    for path in sorted(parts, key=lambda path: last.index(path.name) if path.name in last else -1):
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink(missing_ok=True)
    left = tuple(path for path in parts if path.name not in last and path.exists())
    with contextlib.suppress(OSError):  # fails if files remain, or another command has already reused the name
        directory.rmdir()
    return replace(report, data_deleted=not left, left_paths=left, kept=kept)
