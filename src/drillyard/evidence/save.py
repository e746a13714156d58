"""Collects a cluster's evidence and saves it as a bundle.

Each call creates a new bundle in the cluster's `evidence` directory, which is preserved when the cluster's data is
deleted. Drillyard's own records are written first, followed by the runtime's diagnostics, PD's responses and the HTML
report. If a source is unavailable (for example, PD or the Docker daemon does not respond), the error is recorded and
the bundle is still completed.

`drillyard.operations` decides when to save a bundle. `drillyard.evidence.bundle` handles files and size limits.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import platform
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, Any

from drillyard import __version__
from drillyard.errors import EvidenceLost as EvidenceLost
from drillyard.errors import RuntimeRefusal
from drillyard.evidence.contents import BundleContents, PdHttpResponse
from drillyard.evidence.contents import BundleSubject as BundleSubject
from drillyard.health.causes import exit_diagnosis
from drillyard.health.causes.cause import Cause
from drillyard.health.exits import ExitedMember
from drillyard.health.finding_report import finding_record
from drillyard.health.report import Problem, ReportOutcome, SavedEvidence, TimelineEntry, cause_record
from drillyard.health.report import format_time_of_day as format_time_of_day
from drillyard.inputs.documents import parse_json
from drillyard.inputs.files import read_text
from drillyard.model.deployment import Deployment, format_name_option
from drillyard.model.member import DeployedMember, Exit
from drillyard.model.observation import Observation
from drillyard.model.topology import Role
from drillyard.runtimes.contract import MemberRoute, Runtime
from drillyard.runtimes.trial_lock import is_in_trial

if TYPE_CHECKING:
    from drillyard.evidence.bundle import BundleWriter

FORMAT = 1  # format version of bundle.json
MAX_PD_RESPONSE_BYTES = 256 << 10
PD_TIMEOUT_S = 1.0
REGION_COUNT = "/pd/api/v1/regions/count"
PD_PATHS = (
    "/health",
    "/pd/api/v1/health",
    "/pd/api/v1/members",
    "/pd/api/v1/cluster/status",
    "/pd/api/v1/stores",
    REGION_COUNT,
    "/pd/api/v1/regions/check/miss-peer",
    "/pd/api/v1/regions/check/down-peer",
    "/pd/api/v1/regions/check/pending-peer",
    "/pd/api/v1/operators",
    "/pd/api/v1/config",
)


async def save(runtime: Runtime, subject: BundleSubject, now: float) -> Path:
    """Write the bundle and return its directory. Raises EvidenceLost."""
    # This module imports the writer and the renderer lazily, so that they do not slow down a successful start.
    from drillyard.evidence.bundle import BundleWriter

    try:
        bundle = BundleWriter(subject.deployment.evidence_dir, subject.reason, now)
        await asyncio.to_thread(_write_records, bundle, subject)
        texts: Mapping[str, str] = {}
        pd: Mapping[str, tuple[PdHttpResponse, ...]] = {}
        causes: Mapping[str, Cause] = {}
        try:
            texts = await asyncio.to_thread(bundle.write_all, await runtime.diagnostics(subject.deployment.name))
            causes = await _diagnose_exits(runtime, subject.deployment)
            async with runtime.open_route(subject.deployment) as reach:
                pd = await _query_pd_members(subject.deployment, reach)
                if subject.searches_logs and subject.deployment.is_attached:
                    from drillyard.evidence.served_files import read_served_files

                    served = await read_served_files(subject, reach.resolve_address, now)
                    texts = {**texts, **await asyncio.to_thread(bundle.write_all, served)}
        except RuntimeRefusal as refused:
            bundle.write("runtime-refused.txt", f"{refused}\n")
        exhibits = BundleContents(subject, now, texts, pd, causes)
        return await asyncio.to_thread(_finish_bundle, bundle, exhibits)
    except OSError as error:
        raise EvidenceLost(f"evidence could not be saved: {error.strerror or error}") from error


async def save_if_possible(runtime: Runtime, subject: BundleSubject, now: float) -> SavedEvidence:
    """Try to save a bundle, and return its path or the reason it could not be saved.

    A write error is returned instead of raised, so the caller can still report the cluster's original failure.
    """
    try:
        return SavedEvidence(str(await save(runtime, subject, now)))
    except EvidenceLost as lost:
        return SavedEvidence(str(lost), is_saved=False)


async def save_unrecorded_exits(runtime: Runtime, deployment: Deployment, now: float) -> str:
    """Save a bundle if a member's unexpected exit has not been recorded yet. Return its directory, or "" otherwise.

    Call this before removing or restarting members. It covers the case where an earlier command was killed before it
    could save the evidence. An exit that a `kill` fault caused is not unexpected.
    """
    unasked = [(m.name, m.exit) for m in deployment.members if m.exit is not None and not m.exit.asked]
    reported = _read_recorded_exits(deployment.evidence_dir) if unasked else set()
    unseen = [
        (name, end)
        for name, end in unasked
        if (name, end.at) not in reported and not _was_injected(deployment, name, end)
    ]
    if not unseen:
        return ""
    words = "; ".join(f"{name} exited: {end}" for name, end in unseen)
    problem = Problem(ReportOutcome.MEMBER_EXITED, f"{deployment.name}: {words}", culprit=unseen[0][0])
    return str(await save(runtime, BundleSubject("unasked-end", deployment, trouble=problem), now))


def _was_injected(deployment: Deployment, member: str, end: Exit) -> bool:
    """True if the member died of SIGKILL while a `kill` fault on it was open."""
    from drillyard.faults import ledger as ledgers

    home = deployment.directory.parent.parent
    if end.signal_name != "SIGKILL" or end.is_oom or not ledgers.exists(home):
        return False
    with contextlib.suppress(ledgers.LedgerUnusable), ledgers.opened(home) as ledger:
        return any(
            (entry.intent.kind, entry.intent.target) == ("kill", member)
            and ledger.state_changes(entry.id)[0][0] <= end.at
            for entry in ledger.faults_since(deployment.name, end.at)
        )
    return False


def _read_recorded_exits(directory: Path) -> set[tuple[str, float]]:
    """Return (member name, exit time) for each exit recorded in the newest bundle.

    Older bundles need not be read, because every bundle records each member's latest exit. Simply comparing exit
    times with the bundle's file timestamp would miss a member that exited while the bundle was being written.
    """
    from drillyard.evidence.bundle import find_newest_bundle

    try:
        bundle = find_newest_bundle(directory)
        members = parse_json(read_text(bundle / "members.json"), "the bundle") if bundle is not None else []
        return {(member["name"], member["exit"]["at"]) for member in members if member["exit"] is not None}
    except (OSError, ValueError, KeyError, TypeError):
        return set()


def _write_records(bundle: BundleWriter, subject: BundleSubject) -> None:
    from drillyard.evidence.report.components import build_timeline

    bundle.write("members.json", _to_json([_member_record(member) for member in subject.deployment.members]))
    bundle.write("timeline.txt", _format_timeline(build_timeline(subject)))
    if subject.report is not None:
        bundle.write("report.json", _to_json(subject.report))
    if subject.findings is not None:
        bundle.write("findings.json", _to_json([finding_record(finding) for finding in subject.findings]))
    if subject.picture is not None:
        bundle.write("readings.json", _to_json(_probe_records(subject.picture.observation)))
        bundle.write("verdicts.json", _to_json(subject.picture.readiness))


def _finish_bundle(bundle: BundleWriter, exhibits: BundleContents) -> Path:
    """Write PD's responses, the bundle.json summary and the HTML report, then finalise the bundle."""
    from drillyard.evidence import host_facts
    from drillyard.evidence.report.index import render_report

    for name, answers in exhibits.pd.items():
        bundle.write(f"pd/{name}.txt", "".join(_format_pd_response(answer) for answer in answers))
    whole = dataclasses.replace(
        exhibits,
        versions=_collect_versions(exhibits.texts),
        host=host_facts.read_host_facts(_data_directories(exhibits)),
        kept=tuple(bundle.kept),
        redacted=bundle.redacted,
    )
    problem = exhibits.subject.problem
    summary = {
        "format": FORMAT,
        "deployment": exhibits.deployment.name,
        "runtime": exhibits.deployment.runtime,
        "reason": exhibits.subject.reason,
        "at": exhibits.at,
        "text": problem.text if problem is not None else "",
        "causes": {name: cause_record(cause) for name, cause in exhibits.causes.items()},
        "versions": whole.versions,
        "host": dataclasses.asdict(whole.host),
        "redacted": whole.redacted,
        "files": [dataclasses.asdict(one) for one in whole.kept],
    }
    bundle.write("bundle.json", _to_json(summary))
    for path, text in render_report(whole):
        bundle.write_html(path, text)
    return bundle.finish()


# ---- data collection ----


async def _diagnose_exits(runtime: Runtime, deployment: Deployment) -> dict[str, Cause]:
    """Return the known cause of each unexpected exit, keyed by member name.

    Restarted members are skipped, because their log tails no longer describe the exit. During a trial the result is
    empty, so that the bundle does not reveal the solution.
    """
    found = {}
    for member in () if is_in_trial(deployment.directory) else deployment.members:
        end = member.exit
        if end is None or end.asked or member.running:
            continue
        tails = await runtime.log_tails(deployment.name, member.name, exit_diagnosis.LOG_TAIL_LINES, end.at)
        lines = tuple(line for tail in tails for line in tail.lines)
        cause = exit_diagnosis.diagnose_exit(ExitedMember(member, lines, format_name_option(deployment.name)))
        if cause is not None:
            found[member.name] = cause
    return found


async def _query_pd_members(deployment: Deployment, reach: MemberRoute) -> dict[str, tuple[PdHttpResponse, ...]]:
    """Query each PD member directly and return the raw responses, keyed by member name."""
    from drillyard.clients.http import HttpClient

    async def query_member(member: DeployedMember) -> tuple[PdHttpResponse, ...]:
        client = HttpClient(member.addresses["client"], reach.resolve_address)
        count = asyncio.ensure_future(_query_pd(client, REGION_COUNT))

        async def query(path: str) -> PdHttpResponse:
            if "/regions/check/" in path and _has_many_regions(await count):
                return PdHttpResponse(path, failure="not requested, because PD would have to copy a long list")
            return await (count if path == REGION_COUNT else _query_pd(client, path))

        answers = await asyncio.gather(*map(query, PD_PATHS))
        client.close()
        return tuple(answers)

    members = deployment.members_with_role(Role.PD)
    found = await asyncio.gather(*(query_member(member) for member in members))
    return {member.name: answers for member, answers in zip(members, found, strict=True)}


def _has_many_regions(count: PdHttpResponse) -> bool:
    from drillyard.clients.pd_api import SHORT_LIST

    with contextlib.suppress(ValueError, KeyError, TypeError):
        return bool(json.loads(count.body)["count"] > SHORT_LIST)
    return False


async def _query_pd(client: Any, path: str) -> PdHttpResponse:
    from drillyard.clients.calls import CallFailed

    try:
        answer = await client.get(path, timeout_s=PD_TIMEOUT_S, head_bytes=MAX_PD_RESPONSE_BYTES)
    except CallFailed as failed:
        return PdHttpResponse(path, failure=failed.text)
    body = answer.body.decode("utf-8", "replace")
    return PdHttpResponse(path, answer.status, f"{body}\n[drillyard: response truncated]" if answer.is_cut else body)


def _collect_versions(texts: Mapping[str, str]) -> dict[str, str]:
    """Return the Drillyard, Python and Docker versions. Member versions are reported separately."""
    versions = {"drillyard": __version__, "Python": platform.python_version()}
    with contextlib.suppress(ValueError, KeyError, TypeError):
        docker = json.loads(texts["docker/version.json"])
        for side in ("Client", "Server"):
            if docker.get(side):
                versions[f"Docker {side.lower()}"] = str(docker[side]["Version"])
    return versions


def _data_directories(exhibits: BundleContents) -> Iterator[Path]:
    """Yield the members' data directories and container mounts, followed by the cluster's own directory."""
    for member in exhibits.deployment.members:
        if member.files is not None:
            yield member.files.data_dir
        with contextlib.suppress(ValueError, KeyError, TypeError):
            for mount in json.loads(exhibits.texts[f"docker/{member.name}.json"])["Mounts"]:
                yield Path(mount["Source"])
    yield exhibits.deployment.directory


# ---- serialisation ----


def _format_pd_response(answer: PdHttpResponse) -> str:
    reported = f"no response: {answer.failure}" if answer.failure else f"HTTP {answer.status}\n{answer.body}"
    return f"GET {answer.path}\n{reported}\n\n"


def _member_record(member: DeployedMember) -> dict[str, Any]:
    end = member.exit
    return {
        "name": member.name,
        "role": member.role.value,
        "kind": member.kind,
        "pid": member.pid,
        "running": member.running,
        "paused": member.paused,
        "starts": member.starts,
        "restarts": member.restarts,
        "started_at": member.started_at,
        "exit": None if end is None else {**dataclasses.asdict(end), "signal_name": end.signal_name},
        "addresses": dict(member.addresses),
        "argv": list(member.argv),
        "container": None if member.container is None else dataclasses.asdict(member.container),
    }


def _probe_records(observation: Observation) -> list[dict[str, Any]]:
    return [dataclasses.asdict(reading) for reading in observation.readings]


def _format_timeline(entries: Iterable[TimelineEntry]) -> str:
    return "".join(f"{format_time_of_day(entry.at)} {entry.text}\n" for entry in entries)


def _to_json(content: object) -> str:
    return json.dumps(content, indent=1, default=_json_default) + "\n"


def _json_default(value: object) -> object:
    if isinstance(value, Cause):
        return cause_record(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value) if field.repr}
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, bytes):
        return value.hex()
    return str(value)
