"""Describes how a member exited."""

from __future__ import annotations

from dataclasses import dataclass

from drillyard.model.member import DeployedMember, EndedBy, Exit

CRASH_SIGNALS = {4, 5, 6, 7, 8, 11, 31}  # signals that indicate a crash: SIGILL, TRAP, ABRT, BUS, FPE, SEGV, SYS


@dataclass(frozen=True, slots=True)
class ExitedMember:
    """A member that has exited, with its log tail."""

    member: DeployedMember
    lines: tuple[str, ...] = ()
    option: str = ""  # command-line suffix that selects this cluster, such as " --name other"

    @property
    def name(self) -> str:
        return self.member.name

    @property
    def last_exit(self) -> Exit:
        assert self.member.exit is not None
        return self.member.exit


def describe_exit(end: Exit) -> str:
    """Describe an exit as a phrase that follows the member's name, such as "was killed with `drillyard kill`"."""
    if end.is_oom:
        return "was killed by the kernel because it used too much memory"
    if end.by in _EXIT_PHRASES:
        how = _EXIT_PHRASES[end.by]
        return f"{how}, then killed because it did not exit in time" if end.is_forced else how
    if end.by in (EndedBy.NOT_STARTED, EndedBy.UNSCHEDULABLE, EndedBy.UNBOUND, EndedBy.NO_IMAGE, EndedBy.REJECTED):
        return f"could not be started: {end.error}"
    if end.by is EndedBy.UNREACHED:
        return f"is down ({end.error})"
    if end.signal in CRASH_SIGNALS:
        return f"crashed ({end.signal_name})"
    if end.signal is not None:
        return f"was terminated by an external signal ({end.signal_name})"
    return "has exited" if end.code is None else f"exited with code {end.code}"


_EXIT_PHRASES = {
    EndedBy.STOP: "was stopped with `drillyard stop`",
    EndedBy.RESTART: "was stopped with `drillyard restart`",
    EndedBy.KILL: "was killed with `drillyard kill`",
    EndedBy.DOWN: "was stopped with `drillyard down`",
    EndedBy.OWNER_GONE: "was stopped because the program that owned the cluster exited",
    EndedBy.DOCKER: "was stopped with `docker kill` or `docker stop`",
    EndedBy.KEEPER_LOST: "exited because the cluster's supervisor process died",
    EndedBy.REMOVED: "no longer has a container",
}
