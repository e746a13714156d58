"""The home: the directory under which every deployment of this user lies, whichever runtime runs it.

`home`/deployments/<name>/ holds a deployment. The name of its plan file says which runtime runs it. Rules: a name is
one deployment's, over all runtimes; so is a port, also while its deployment is down; ports are planned under one lock
for all.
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
from drillyard.runtimes.owners import Orphan, Ownership
from drillyard.system import locks

DEPLOYMENT_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,31}")
PLAN_FILES = tuple(entry.plan_file for entry in registry.RUNTIMES.values())


def default_home() -> Path:
    """DRILLYARD_HOME, or the place the system has for the state of programs."""
    asked = os.environ.get("DRILLYARD_HOME")
    if asked:
        return Path(asked).expanduser().absolute()
    import platformdirs

    return Path(platformdirs.user_state_dir("drillyard"))


def check_name(name: str) -> str:
    if not DEPLOYMENT_NAME.fullmatch(name):
        raise Misuse(f"{name!r} is not a valid deployment name", "use 1 to 32 lowercase letters, digits, '-' or '_'")
    return name


class Home:
    def __init__(self, root: Path | None = None) -> None:
        self.root = (root or default_home()).absolute()
        self._owned: dict[str, Ownership] = {}

    def directory(self, name: str) -> Path:
        return self.root / "deployments" / check_name(name)

    @property
    def has_faults(self) -> bool:
        """Whether any fault is open; the ledger keeps this file, so that nobody has to read the ledger to know."""
        return (self.root / "faults.open").exists()

    def names(self, *files: str) -> tuple[str, ...]:
        """Every deployment with one of these plan files (all runtimes' when none is named), readable or not."""
        found = {path.parent.name for file in files or PLAN_FILES for path in self.root.glob(f"deployments/*/{file}")}
        return tuple(sorted(found))

    def reserved(self, but: str) -> dict[int, str]:
        """The ports of every other deployment. One whose plan is damaged cannot say, and is passed over."""
        reserved: dict[int, str] = {}
        for name in self.names():
            if name != but:
                directory, owned = self.directory(name), {}
                with contextlib.suppress(PlanUnreadable):
                    plan: StoredPlan | None = registry.entry_in(directory).module("plans").load(directory)
                    owned = plan.claims if plan else {}
                reserved |= {port: f"{member} of deployment {name!r}" for port, member in owned.items()}
        return reserved

    @contextmanager
    def planning(self) -> Iterator[None]:
        self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        with locks.holding(self.root / "ports.lock"):
            yield

    @contextmanager
    def own(self, name: str, *, may_exist: bool = False) -> Iterator[None]:
        """A deployment that is to be, or its members and data, live no longer than this process; what is still there
        at the end of the block stays."""
        directory = self.directory(name)
        with self.planning():
            if not may_exist and name in self.names():
                raise Busy(f"deployment {name!r} is another program's", "use another name")
            ownership = self._owned[name] = Ownership(directory)
        try:
            yield
        finally:
            if self._owned.get(name) is ownership:
                del self._owned[name]
            ownership.release()

    def is_owned(self, name: str) -> bool:
        """Whether the deployment is this process's own, and is removed with it."""
        return name in self._owned and self._owned[name].is_valid

    def keep(self, name: str) -> None:
        """A deployment whose owner is gone is used again, so it must not be removed as an orphan."""
        directory = self.directory(name)
        if name not in self._owned and (directory / owners.FILE).exists():
            with self.planning():
                orphan = owners.orphan_in(directory)
            if orphan is not None:
                with contextlib.closing(orphan):
                    orphan.forget()

    def lifeline(self, name: str) -> int | None:
        """The open file that comes to its end when the deployment's owner does; None when we own it not."""
        return self._owned[name].lifeline if name in self._owned else None

    def orphans(self) -> tuple[Orphan, ...]:
        """Every deployment whose owner is gone. Close each."""
        if not any(self.root.glob(f"deployments/*/{owners.FILE}")):
            return ()
        with self.planning():
            found = [owners.orphan_in(path.parent) for path in sorted(self.root.glob(f"deployments/*/{owners.FILE}"))]
        return tuple(orphan for orphan in found if orphan is not None)


def aside_of(directory: Path) -> Path:
    """Where faults keep data of the deployment in this directory: outside it, where an operator does not look."""
    return directory.parents[1] / "aside" / directory.name


def remove_data(directory: Path, report: StopReport) -> StopReport:
    """Remove everything but evidence that was gathered; the plan and whose it was last, so that a break on the way can
    be taken up."""
    shutil.rmtree(aside_of(directory), ignore_errors=True)
    evidence = directory / "evidence"
    with contextlib.suppress(OSError):  # it is not empty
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
    with contextlib.suppress(OSError):  # something stays, or another command uses the name already
        directory.rmdir()
    return replace(report, data_deleted=not left, left_paths=left, kept=kept)
