"""Build `Deployment` records and member events from a plan and the keeper's journal."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from drillyard.model.deployment import Deployment, MemberEvent, Operation, RuntimeEventKind
from drillyard.model.member import DeployedMember, EndedBy, Exit, MemberFiles
from drillyard.model.topology import Member
from drillyard.runtimes import journal, oom_kills
from drillyard.runtimes.local.plans import Plan
from drillyard.runtimes.registry import RuntimeEntry


def build_deployment(entry: RuntimeEntry, plan: Plan, state: journal.JournalState) -> Deployment:
    members = tuple(_build_member(entry, plan, member, state.runs.get(member.name)) for member in plan.topology.members)
    keeper = state.keeper["keeper"] if state.keeper else None
    return Deployment(
        name=plan.name,
        runtime=entry.name,
        abilities=frozenset(Operation),
        directory=plan.directory,
        topology=plan.topology,
        members=members,
        keeper_pid=keeper,
        started_at=state.started_at,
        is_stopping=state.is_closing,
        release=state.keeper.get("release", "") if state.keeper else None,
        can_start_members=keeper is not None,
    )


def _build_member(entry: RuntimeEntry, plan: Plan, member: Member, run: dict[str, Any] | None) -> DeployedMember:
    run, kind = run or journal.new_run_record(), plan.executables.for_role(member.role).kind
    return DeployedMember(
        name=member.name,
        role=member.role,
        kind=kind,
        pid=run["pid"],
        running=run["pid"] is not None,
        paused=run["paused"],
        exit=_exit_with_oom_flag(plan, member, run["exit"]) if run["exit"] else None,
        starts=run["starts"],
        started_at=run["started_at"],
        addresses=member.addresses,
        argv=plan.argv(member),
        files=MemberFiles(plan.data_dir(member.name), plan.log_path(member.name), plan.out_path(member.name)),
        identity=run["identity"] or "",
        abilities=entry.abilities_of(kind, has_relays=plan.executables.has_relays),
    )


def _exit_with_oom_flag(plan: Plan, member: Member, record: dict[str, Any]) -> Exit:
    end = parse_exit(record)
    is_oom = end.signal == signal.SIGKILL and oom_kills.was_oom_killed(plan.directory, member.name, record.get("pid"))
    return replace(end, is_oom=is_oom)


def parse_exit(record: dict[str, Any]) -> Exit:
    """Convert an exit record from the journal to an `Exit`."""
    facts = record if "by" in record else _parse_legacy_note(record["note"])
    return Exit(
        code=record["code"],
        signal=record["signal"],
        asked=record["asked"],
        at=record["at"],
        note=record["note"],
        by=EndedBy(facts["by"]),
        is_forced=facts.get("forced", False),
        error=facts.get("error", ""),
    )


def _parse_legacy_note(note: str) -> dict[str, Any]:
    """Parse the cause of an exit from the free-text note, the only place where release 0.1.0 recorded the cause."""
    head, _, rest = note.partition(": ")
    if head == "could not be started":
        return {"by": EndedBy.NOT_STARTED, "error": rest}
    by, _, how = note.partition(", ")
    return {"by": by if by in set(EndedBy) else EndedBy.UNKNOWN, "forced": how.startswith("killed after")}


def parse_events(deployment: str, seen: journal.JournalState, message: dict[str, Any]) -> Iterator[MemberEvent]:
    """Yield the events in a keeper message. The first message is a full snapshot, and later ones are changes."""
    if "runs" in message:
        seen.runs = message["runs"]
        yield from _initial_events(deployment, seen.runs)
        return
    seen.apply(message)
    with contextlib.suppress(ValueError):  # some records, such as a SIGKILL escalation, have no matching event
        kind = RuntimeEventKind(message["what"])
        how = parse_exit(message) if kind is RuntimeEventKind.EXITED else None
        yield MemberEvent(deployment, message["member"], kind, message["at"], message.get("pid"), how)


def _initial_events(deployment: str, runs: dict[str, dict[str, Any]]) -> Iterator[MemberEvent]:
    for member, run in runs.items():
        if run["pid"] is None and run["exit"] is not None:
            ended = run["exit"]
            yield MemberEvent(
                deployment, member, RuntimeEventKind.EXITED, ended["at"], None, parse_exit(ended), is_replay=True
            )
        elif run["pid"] is not None:
            kind = RuntimeEventKind.PAUSED if run["paused"] else RuntimeEventKind.STARTED
            yield MemberEvent(deployment, member, kind, run["started_at"], run["pid"], is_replay=True)
