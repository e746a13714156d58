"""User-facing errors. Each one states the problem and how to fix it.

A caller's mistake raises `Misuse`. A request that the machine or the runtime cannot carry out raises another
`RuntimeRefusal`. Failures inside a cluster are described in a report instead of being raised.
"""

from __future__ import annotations


class DrillyardError(Exception):
    """Base class for Drillyard's errors.

    `problem` describes what is wrong, and `fix` describes what to do about it. Some errors also set `cause`, a stable
    identifier that programs can match.
    """

    cause = ""

    def __init__(self, problem: str, fix: str = "") -> None:
        super().__init__(f"{problem}; {fix}" if fix else problem)
        self.problem = problem
        self.fix = fix

    def __reduce__(self) -> tuple[object, ...]:
        """Support pickling from worker processes, regardless of a subclass's constructor signature."""
        return type(self).__new__, (type(self), *self.args), self.__dict__

    @property
    def wrong(self) -> str:
        """Alias of `problem`, kept for compatibility with 0.1.0."""
        return self.problem

    @property
    def mend(self) -> str:
        """Alias of `fix`, kept for compatibility with 0.1.0."""
        return self.fix


class RuntimeRefusal(DrillyardError):
    """Drillyard could not or would not carry out the request."""


class Misuse(RuntimeRefusal):
    """The caller passed invalid input or requested something impossible."""


class OutOfDiskSpace(RuntimeRefusal):
    """A directory that trials or their results need has no space left."""


class NoSuchDeployment(Misuse):
    """No cluster has the given name."""

    def __init__(self, name: str, known: tuple[str, ...]) -> None:
        there = (
            f"use --name to choose one of the existing clusters: {', '.join(known)}"
            if known
            else "create one with `drillyard up`"
        )
        super().__init__(f"there is no cluster {name!r}", there)


class NoSuchMember(Misuse):
    """The cluster has no member with the given name."""

    def __init__(self, deployment: str, name: str, known: tuple[str, ...]) -> None:
        super().__init__(f"cluster {deployment!r} has no member {name!r:.100}", f"use one of: {', '.join(known)}")


class WrongState(Misuse):
    """The member or cluster is in the wrong state for the request, such as starting a member that is running."""


class OtherRelease(Misuse):
    """Processes started by an incompatible Drillyard release are still running."""


class NotSupported(Misuse):
    """The cluster's runtime does not support the request."""


class NotAllowed(Misuse):
    """The cluster was attached without the required permission, or it belongs to TiDB and the request is unsafe."""


class PlanUnreadable(Misuse):
    """The cluster's saved plan is corrupt or was written by an incompatible version."""


class PlanDiffers(Misuse):
    """A cluster with this name already exists, but has different members."""


class StartRefused(RuntimeRefusal):
    """A problem on this machine prevents the cluster or a supporting process from starting."""


class PortTaken(StartRefused):
    """Another process is using a port that a member needs."""

    def __init__(self, port: int, member: str, owner: str, fix: str = "stop that process, or use another port") -> None:
        super().__init__(f"{member} needs port {port}, which is in use by {owner}", fix)
        self.port = port
        self.member = member
        self.owner = owner


class ExecutableUnusable(StartRefused):
    """The given server binary cannot be executed."""


class Busy(StartRefused):
    """Another command is starting or stopping this cluster."""


class MissingPermission(RuntimeRefusal):
    """The Kubernetes user lacks a required permission."""

    cause = "missing-permission"

    def __init__(self, problem: str) -> None:
        super().__init__(
            problem, "ask your Kubernetes administrator for the missing permissions, or use another context"
        )


class KeeperFailed(RuntimeRefusal):
    """The keeper (the supervisor process of a local cluster) failed to start or is not responding."""


class NotServed(RuntimeRefusal):
    """The cluster is running but failed to serve a request."""


class EvidenceLost(DrillyardError):
    """An evidence bundle could not be written (disk full, permission denied), so the cluster's files must be kept."""
