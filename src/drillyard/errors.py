"""Errors that reach a user: each says what is wrong, and what to do about it.

Rules: misuse by a caller is a `Misuse`; what the machine or a runtime does not allow is another `RuntimeRefusal`. What
happens to a cluster is no error but a report.
"""

from __future__ import annotations


class DrillyardError(Exception):
    """`problem` says what is wrong, `fix` what to do about it. `cause` is a stable name, where it has one."""

    cause = ""

    def __init__(self, problem: str, fix: str = "") -> None:
        super().__init__(f"{problem}; {fix}" if fix else problem)
        self.problem = problem
        self.fix = fix

    def __reduce__(self) -> tuple[object, ...]:
        """So that it comes back from a worker process, whatever a subclass is made of."""
        return type(self).__new__, (type(self), *self.args), self.__dict__

    @property
    def wrong(self) -> str:
        """`problem`, by its name in 0.1.0."""
        return self.problem

    @property
    def mend(self) -> str:
        """`fix`, by its name in 0.1.0."""
        return self.fix


class RuntimeRefusal(DrillyardError):
    """The request was not carried out."""


class Misuse(RuntimeRefusal):
    """Bad input: the caller requested something impossible."""


class NoSuchDeployment(Misuse):
    """There is no deployment of this name."""

    def __init__(self, name: str, known: tuple[str, ...]) -> None:
        there = f"there are: {', '.join(known)}" if known else "there is none yet: `drillyard up` makes one"
        super().__init__(f"there is no deployment {name!r}", there)


class NoSuchMember(Misuse):
    """The deployment has no member of this name."""

    def __init__(self, deployment: str, name: str, known: tuple[str, ...]) -> None:
        super().__init__(f"deployment {deployment!r} has no member {name!r}", f"it has: {', '.join(known)}")


class WrongState(Misuse):
    """The member or deployment is not in a state in which this can be done (start of a running member, …)."""


class OtherRelease(Misuse):
    """Processes of another release of drillyard still run, and this one cannot work with them."""


class NotSupported(Misuse):
    """The deployment's runtime cannot do this."""


class NotAllowed(Misuse):
    """The cluster was attached without the permission for this, or it belongs to TiDB and this would harm it."""


class PlanUnreadable(Misuse):
    """The remembered plan of a deployment is damaged or from another version."""


class PlanDiffers(Misuse):
    """A deployment of this name exists with other members."""


class StartRefused(RuntimeRefusal):
    """The machine does not allow the start."""


class PortTaken(StartRefused):
    """Another process uses a port that a member needs."""

    def __init__(self, port: int, member: str, owner: str, fix: str = "stop that, or use another port") -> None:
        super().__init__(f"port {port}, wanted by {member}, is taken by {owner}", fix)
        self.port = port
        self.member = member
        self.owner = owner


class ExecutableUnusable(StartRefused):
    """The named server cannot be run."""


class Busy(StartRefused):
    """Another command is starting or stopping this deployment."""


class MissingPermission(RuntimeRefusal):
    """The user may not do this on a Kubernetes."""

    cause = "missing-permission"

    def __init__(self, problem: str) -> None:
        super().__init__(problem, "ask for the permissions that docs/kubernetes.md lists, or use another context")


class KeeperFailed(RuntimeRefusal):
    """The deployment's keeper could not be started, or does not answer."""


class NotServed(RuntimeRefusal):
    """The cluster runs and does not answer a request."""


class EvidenceLost(DrillyardError):
    """A bundle could not be written (no space, no right). Nothing may be removed then."""
