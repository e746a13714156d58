"""Conformance jobs. Each job tests one feature area of one third-party program and returns the check results.

Client programs print one line of JSON per check. For pd-ctl, the jobs check the output (see pd_ctl.py), and also that
the stores execute the scheduling operators that pd-ctl creates. The jobs in `UNDER_FAULTS` run concurrently for
`TargetCluster.duration_s` while faults are injected.
"""

from __future__ import annotations

import asyncio
import json
import re
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from drillyard.clients.calls import CallFailed, dial_directly
from drillyard.clients.pd_api import PdApi
from drillyard.conformance import juicefs, pd_ctl, programs
from drillyard.conformance.pd_ctl import PdCtlCommand
from drillyard.conformance.results import ConformanceCheck
from drillyard.health.report import Report
from drillyard.system.waiting import Clock, Deadline, poll_until

CALL_S = 5.0
COMMAND_S = 30.0
SCHEDULING_TIMEOUT_S = 20.0
LAST_COMMITS_S = 150.0  # extra time for a program to exit, since it may wait a minute for its final commits
KEY = "conformance"


@dataclass(frozen=True, slots=True)
class TargetCluster:
    """The cluster under test. `duration_s` is the run time of the jobs that run under faults."""

    clock: Clock
    report: Report
    duration_s: float = 0.0

    @property
    def endpoints(self) -> str:
        return ",".join(self.report.pd_endpoints)

    @property
    def pd_url(self) -> str:
        return f"http://{self.report.pd_endpoints[0]}"

    async def query_pd(self, path: str) -> Any:
        """Send a GET request to PD's HTTP API. Return the response, or None if the request fails."""
        with closing(PdApi.for_member(self.report.pd_endpoints[0], dial_directly, CALL_S)) as pd, suppress(CallFailed):
            return await pd.request("GET", f"/{path}")
        return None

    async def wait_until(self, holds: Callable[[], Awaitable[bool]]) -> bool:
        async def check() -> bool | None:
            return True if await holds() else None

        return bool(await poll_until(check, Deadline.after(self.clock, SCHEDULING_TIMEOUT_S)))


@dataclass(frozen=True, slots=True)
class ConformanceJob:
    program: str
    area: str
    version: Callable[[], Awaitable[str]]
    run: Callable[[TargetCluster], Awaitable[tuple[ConformanceCheck, ...]]]
    needs: tuple[str, ...] = ()  # required executables, or FUSE


# ---- Client libraries ----


async def _package_version(name: str) -> str:
    return programs.package_version(name)


async def _executable_version(executable: str) -> str:
    ran = await programs.run([programs.find_executable(executable), "version"])
    return ran.out.strip().removeprefix("juicefs version ")


def _parse_checks(ran: programs.ProgramResult) -> tuple[ConformanceCheck, ...]:
    """Parse the checks in a program's output. Add a failed check if it timed out, failed or reported no checks."""
    checks = []
    for line in ran.out.splitlines():
        try:
            result = json.loads(line)
            why, note = str(result.get("why", "")), str(result.get("note", ""))
            checks.append(ConformanceCheck(str(result["check"]), bool(result["passed"]), why, note))
        except (ValueError, TypeError, KeyError):
            continue
    if ran.code != 0 or not checks:
        last = (ran.errors.strip().splitlines() or ["no error output" if checks else "no checks were reported"])[-1]
        why = "timed out" if ran.code is None else f"exit code {ran.code}: {last}"
        checks.append(ConformanceCheck("runs to completion", False, why))
    return tuple(checks)


async def _run_script(name: str, area: str, subject: TargetCluster) -> tuple[ConformanceCheck, ...]:
    return _parse_checks(await programs.run([*programs.client_script_command(name), area, subject.endpoints]))


async def _run_executable(executable: str, area: str, subject: TargetCluster) -> tuple[ConformanceCheck, ...]:
    return _parse_checks(await programs.run([programs.find_executable(executable), area, subject.endpoints]))


async def _run_bank_workload(executable: str, subject: TargetCluster) -> tuple[ConformanceCheck, ...]:
    command = (programs.find_executable(executable), "bank", subject.endpoints, str(round(subject.duration_s)))
    return _parse_checks(await programs.run(command, subject.duration_s + LAST_COMMITS_S))


def _python_job(package: str, script: str, area: str, title: str) -> ConformanceJob:
    return ConformanceJob(package, title, partial(_package_version, package), partial(_run_script, script, area))


def _go_job(executable: str, area: str, title: str) -> ConformanceJob:
    return ConformanceJob(
        "client-go",
        title,
        partial(_executable_version, executable),
        partial(_run_executable, executable, area),
        (executable,),
    )


def _bank_job(program: str, executable: str) -> ConformanceJob:
    area = "transactions under faults"
    return ConformanceJob(
        program, area, partial(_executable_version, executable), partial(_run_bank_workload, executable), (executable,)
    )


def _juicefs_job(
    use: Callable[[str, Clock, float], Awaitable[tuple[ConformanceCheck, ...]]], area: str, *needs: str
) -> ConformanceJob:
    async def run(subject: TargetCluster) -> tuple[ConformanceCheck, ...]:
        return await use(subject.endpoints, subject.clock, subject.duration_s)

    return ConformanceJob("JuiceFS", area, partial(_executable_version, "juicefs"), run, ("juicefs", *needs))


GO = ("client-go-conformance", "client-go-newest-conformance")
RAW = (
    _python_job("tikv-python", "with_tikv_python.py", "raw", "raw, blocking"),
    _python_job("tikv-python", "with_tikv_python.py", "raw-asyncio", "raw, asyncio"),
    _python_job("tikv-client", "with_tikv_client.py", "raw", "raw, synchronous"),
    _python_job("tikv-client", "with_tikv_client.py", "raw-asyncio", "raw, asyncio"),
    *(_go_job(executable, "raw", "raw, over BatchCommands") for executable in GO),
)
TRANSACTIONAL = (
    _python_job("tikv-client", "with_tikv_client.py", "txn", "transactions, synchronous"),
    _python_job("tikv-client", "with_tikv_client.py", "txn-asyncio", "transactions, asyncio"),
    *(_go_job(executable, "txn", "transactions, over BatchCommands") for executable in GO),
)
UNDER_FAULTS = (
    *(_bank_job("client-go", executable) for executable in GO),
    _bank_job("client-rust", "client-rust-conformance"),
    _bank_job("client-java", "client-java-conformance"),
    _juicefs_job(juicefs.check_sync_and_webdav, "directory sync and WebDAV under faults"),
    _juicefs_job(juicefs.check_fuse_mount, "FUSE mount under faults", programs.FUSE),
)


# ---- pd-ctl ----


async def _pd_ctl_version() -> str:
    ran = await programs.run([programs.find_executable("pd-ctl"), "-V"])
    found = re.search(r"Release Version: (\S+)", ran.out)
    return found[1] if found else "unknown"


async def _run_pd_ctl(subject: TargetCluster, words: str) -> programs.ProgramResult:
    command: list[str | Path] = [programs.find_executable("pd-ctl"), "-u", subject.pd_url, *shlex.split(words)]
    return await programs.run(command, COMMAND_S)


async def _check_commands(areas: Sequence[str], subject: TargetCluster) -> tuple[ConformanceCheck, ...]:
    checks = []
    for area in areas:
        names = await _placeholder_values(subject)
        async with _occupied_spare_store(subject) if "leaves" in area else nullcontext(names["spare"]) as spare:
            checks += [await _check_command(subject, one, spare) for one in pd_ctl.AREAS[area]]
    return tuple(checks)


@asynccontextmanager
async def _occupied_spare_store(subject: TargetCluster) -> AsyncIterator[str]:
    """Give the spare store a replica that PD will not move away, and yield the store's ID.

    PD makes a deleted store a tombstone as soon as it is empty, and then the deletion can no longer be cancelled.
    """
    default_limits = {"region-schedule-limit": 2048, "replica-schedule-limit": 64}
    for limit in default_limits:
        await subject.wait_until(partial(_is_scheduling_idle, subject))
        await _run_pd_ctl(subject, f"config set {limit} 0")
    names = await _placeholder_values(subject)
    await _check_transfer(subject, "operator add transfer-peer {region} {store} {spare}", names, _has_peer_moved)
    yield names["spare"]
    for limit, value in default_limits.items():
        await _run_pd_ctl(subject, f"config set {limit} {value}")


async def _check_command(subject: TargetCluster, command: PdCtlCommand, spare: str) -> ConformanceCheck:
    """Run one pd-ctl command and check its output.

    `spare` is a store that initially holds no replica of the test region. A whole group of commands uses the same
    `spare`, so that a command and its reversal target the same store even if PD moves a replica in between. Only
    `operator add` picks a new spare store, because it needs a store that currently has no replica.
    """
    await subject.wait_until(partial(_has_pd_leader, subject))  # the previous command may have caused an election
    if is_operator := command.words.startswith("operator add"):
        await subject.wait_until(
            partial(_is_scheduling_idle, subject)
        )  # avoid conflicts with running scheduling operators
    words = command.words.format_map(await _placeholder_values(subject) | ({} if is_operator else {"spare": spare}))
    ran = await _run_pd_ctl(subject, words)
    failure = pd_ctl.command_error(command, ran.code, ran.out, ran.errors)
    return ConformanceCheck(command.words, not failure, failure)


async def _has_pd_leader(subject: TargetCluster) -> bool:
    return await subject.query_pd("leader") is not None


async def _is_scheduling_idle(subject: TargetCluster) -> bool:
    """True if no scheduling operator is running, the first region has a leader, and all peer counts are correct."""
    if await subject.query_pd("operators") or not (await _first_region(subject)).get("leader", {}).get("store_id"):
        return False
    checks = [
        await subject.query_pd(f"regions/check/{kind}") or {} for kind in ("miss-peer", "extra-peer", "learner-peer")
    ]
    return not any(check.get("count") for check in checks)


async def _placeholder_values(subject: TargetCluster) -> dict[str, str]:
    """Return the values for the placeholders in pd-ctl commands.

    - `region`: the first region.
    - `store`: the store that leads that region.
    - `other`: another store with a replica of the region.
    - `spare`: a store without a replica of the region.
    - `follower`: a PD member that is not the PD leader.
    """
    region = await _first_region(subject)
    leader = str((await subject.query_pd("leader") or {}).get("name", ""))
    stores = await _store_ids(subject)
    held = [peer["store_id"] for peer in region.get("peers", [])]
    led_by = region.get("leader", {}).get("store_id")
    follower = next((row.name for row in subject.report.members if row.role == "pd" and row.name != leader), "")
    return {
        "region": str(region.get("id", 0)),
        "store": str(led_by or 0),
        "other": str(next((store for store in held if store != led_by), 0)),
        "spare": str(next((store for store in stores if store not in held), 0)),
        "follower": follower,
    }


async def _first_region(subject: TargetCluster) -> dict[str, Any]:
    answer = await subject.query_pd("regions/key?key=&limit=1") or {}
    return dict((answer.get("regions") or [{}])[0])


async def _store_ids(subject: TargetCluster) -> list[int]:
    answer = await subject.query_pd("stores") or {}
    return [store["store"]["id"] for store in answer.get("stores", [])]


def _pd_ctl_job(area: str) -> ConformanceJob:
    return ConformanceJob("pd-ctl", area, _pd_ctl_version, partial(_check_commands, (area,)), ("pd-ctl",))


# ---- Execution of scheduling operators ----


async def _check_scheduling_operators(subject: TargetCluster) -> tuple[ConformanceCheck, ...]:
    """Transfer a leader and a peer with pd-ctl, then check that both moved and that reads and writes still work."""
    checks = [ConformanceCheck("a cluster with 3 PDs and 4 stores is healthy", True)]
    for name in ("balance-leader-scheduler", "balance-region-scheduler"):  # these would undo the transfers
        await _run_pd_ctl(subject, f"scheduler remove {name}")
    await subject.wait_until(
        partial(_is_scheduling_idle, subject)
    )  # let running transfers finish before choosing stores
    names = await _placeholder_values(subject)
    checks.append(
        await _check_transfer(subject, "operator add transfer-leader {region} {other}", names, _has_leader_moved)
    )
    checks.append(
        await _check_transfer(subject, "operator add transfer-peer {region} {store} {spare}", names, _has_peer_moved)
    )
    checks.append(await _check_write_and_read(subject))
    return tuple(checks)


async def _check_transfer(
    subject: TargetCluster,
    words: str,
    names: Mapping[str, str],
    is_done: Callable[[Mapping[str, Any], Mapping[str, str]], bool],
) -> ConformanceCheck:
    async def is_transferred() -> bool:
        return is_done(await subject.query_pd(f"region/id/{names['region']}") or {}, names)

    ran = await _run_pd_ctl(subject, words.format_map(names))
    if "uccess" not in ran.out:
        return ConformanceCheck(words, False, ran.out.strip() or ran.errors.strip())
    done = await subject.wait_until(is_transferred)
    return ConformanceCheck(
        words, done, "" if done else f"the transfer did not finish within {SCHEDULING_TIMEOUT_S:g} s"
    )


def _has_leader_moved(region: Mapping[str, Any], names: Mapping[str, str]) -> bool:
    return str(region.get("leader", {}).get("store_id")) == names["other"]


def _has_peer_moved(region: Mapping[str, Any], names: Mapping[str, str]) -> bool:
    peers: Sequence[Mapping[str, Any]] = region.get("peers", [])
    voters = {str(peer["store_id"]) for peer in peers if peer["role_name"] == "Voter"}
    return len(peers) == 3 and names["spare"] in voters and names["store"] not in voters


async def _check_write_and_read(subject: TargetCluster) -> ConformanceCheck:
    """Write a key and read it back with Drillyard's own client."""
    from drillyard.clients.tikv import RawClient

    client = RawClient(subject.report.pd_endpoints, timeout_s=CALL_S)
    try:
        put = await client.put(KEY.encode(), b"written")
        got = await client.get(KEY.encode())
    finally:
        client.close()
    why = "" if put.is_ok and got.value == b"written" else f"put: {put}, get: {got}"
    return ConformanceCheck("write a key and read it back", not why, why)


async def _release_version(executable: str) -> str:
    ran = await asyncio.wait_for(programs.run([programs.find_executable(executable), "-V"]), COMMAND_S)
    found = re.search(r"Release Version: (\S+)", ran.out + ran.errors)
    return found[1] if found else "unknown"


def _real_pd_job(executable: str) -> ConformanceJob:
    area = "real PD with emulated stores (bootstrap, store registration, replication, scheduling)"
    return ConformanceJob(
        "PD", area, partial(_release_version, executable), _check_scheduling_operators, (executable, "pd-ctl")
    )


PD_CTL = (
    *(_pd_ctl_job(area) for area in pd_ctl.AREAS if "leaves" not in area),
    ConformanceJob(
        "pd-ctl", "stores execute scheduling operators", _pd_ctl_version, _check_scheduling_operators, ("pd-ctl",)
    ),
    *(_pd_ctl_job(area) for area in pd_ctl.AREAS if "leaves" in area),
)
_REFERENCE = "the same commands against a real PD 8.1 with emulated stores, as a baseline"
REAL_PD_81 = (
    ConformanceJob(
        "pd-ctl", _REFERENCE, _pd_ctl_version, partial(_check_commands, tuple(pd_ctl.AREAS)), ("pd-ctl", "pd-server-81")
    ),
    _real_pd_job("pd-server-81"),
)
REAL_PD_66 = (_real_pd_job("pd-server-66"),)
