"""The `job` fault: a second application that updates its own keys in transactions.

The options determine what goes wrong. For example, many clients on one key cause write conflicts, and oversized
values are rejected. The job runs inside the fault guard. It reports statistics in the same format as the load
generator, so the `clients` action lists it.
"""

from __future__ import annotations

import asyncio
from itertools import count
from typing import TYPE_CHECKING

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.faults.locks import parse_key_prefix, validate_job_name
from drillyard.model.topology import Role
from drillyard.system import environment

if TYPE_CHECKING:
    from drillyard.clients.txn import TxnClient
    from drillyard.load.pacing import OperationResult
    from drillyard.load.progress_files import ReportLine

JOB, ETCD = "job", "etcd"
LIMITS = {"rate": 1000, "clients": 64, "keys": 100_000, "value_bytes": 16 << 20, "behind_s": 365 * 86_400}
STRIDE = 618_041  # a prime larger than the key limit, which spreads consecutive updates across the key range


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    validate_job_name(fault.target)
    if parse_key_prefix(str(fault.options["prefix"])).startswith(b"/pd") and fault.options["into"] == ETCD:
        raise FaultRefused("etcd keys under /pd are reserved for PD", "use a different prefix")
    for name, most in LIMITS.items():
        if float(fault.options[name]) > most:
            raise FaultRefused(f"the job option {name} is too high", f"use at most {most}")
    return {"cluster_id": await cluster.pd.cluster_id()}


async def _noop(*_: object) -> None:
    """Do nothing. The job runs entirely within the `hold` callback."""


def _build_key(prefix: bytes, number: int) -> bytes:
    before, _, after = prefix.partition(b"#")
    return b"%b%d%b" % (before, number, after)


async def _update_in_tikv(client: TxnClient, key: bytes, size: int) -> OperationResult:
    from drillyard.clients.tikv import AttemptResult
    from drillyard.load.pacing import OperationResult

    try:
        transaction = await client.begin()
        await transaction.get(key)
        transaction.put(key, environment.random().randbytes(size))
        outcome = await transaction.commit()
    except CallFailed as failed:
        return OperationResult(AttemptResult.FAILED, key.decode(errors="backslashreplace"), failed.text)
    return OperationResult(outcome.result, key.decode(errors="backslashreplace"), outcome.reason)


async def _put_in_etcd(cluster: ClusterAccess, key: bytes, size: int) -> OperationResult:
    from drillyard.clients import etcd
    from drillyard.clients.tikv import AttemptResult
    from drillyard.load.pacing import OperationResult

    try:
        await cluster.request_etcd("kv/put", {"key": etcd.encode_base64(key), "value": etcd.encode_base64(bytes(size))})
    except CallFailed as failed:
        return OperationResult(AttemptResult.FAILED, key.decode(errors="backslashreplace"), failed.text)
    return OperationResult(AttemptResult.OK)


async def _run_updates(cluster: ClusterAccess, fault: Fault, report: ReportLine) -> None:
    """Run updates at the configured rate until cancelled."""
    from drillyard.load.pacing import LoadStats

    async def run_update(client: TxnClient) -> None:
        began, key = clock.monotonic(), _build_key(prefix, next(numbers) * STRIDE % keys)
        update = (
            _put_in_etcd(cluster, key, size) if fault.options["into"] == ETCD else _update_in_tikv(client, key, size)
        )
        tally.add(await update, clock.monotonic() - began)

    async def run_rounds(client: TxnClient, together: int, after_s: float) -> None:
        await asyncio.sleep(after_s)
        while True:
            await asyncio.gather(asyncio.sleep(round_s), *(run_update(client) for _ in range(together)))

    async def report_every_second() -> None:
        while True:
            await asyncio.sleep(1.0)
            tally.report_second()

    clients, keys, size = (int(float(fault.options[name])) for name in ("clients", "keys", "value_bytes"))
    clock, prefix, numbers = cluster.clock, parse_key_prefix(str(fault.options["prefix"])), count()
    tally, round_s = LoadStats(report, clock), clients / float(fault.options["rate"])
    groups = clients if fault.options.get("staggered") else 1
    reporting = asyncio.create_task(report_every_second())
    try:
        async with cluster.txn_client() as client:
            client.timestamps.behind_ms = int(float(fault.options["behind_s"]) * 1000)
            await asyncio.gather(*(run_rounds(client, clients // groups, n * round_s / groups) for n in range(groups)))
    finally:
        reporting.cancel()


async def _run_job(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    from drillyard.load.progress_files import reporting_progress

    if cluster.cluster_id == undo["cluster_id"]:
        with reporting_progress(cluster.home, cluster.name, fault.target, cluster.cluster_id, cluster.clock) as report:
            await _run_updates(cluster, fault, report)
    return True


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    from drillyard.load import progress_files

    loads = progress_files.read_loads(progress_files.loads_dir(cluster.home), cluster.name, undo["cluster_id"])
    own = (line for load in loads if load.name == fault.target and load.is_running for line in load.lines)
    second = next((one for one in own if one["kind"] == "second" and one["operations"] + one["failed"]), None)
    return f"updates in one second: {second['operations']} succeeded, {second['failed']} failed" if second else ""


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return True


def _pd_members_at_risk(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    """Return the PD members if the job writes to PD's etcd, because the writes could exhaust etcd's storage quota."""
    pds = cluster.deployment.members_with_role(Role.PD) if fault.options.get("into") == ETCD else ()
    return tuple(pd.name for pd in pds)


KINDS = (
    FaultKind(
        name=JOB,
        about="Run a second application that keeps updating its own keys in transactions.",
        target="a name for the job",
        seen="The `clients` action lists the job and its errors. Clients that update the same key get write "
        "conflicts, and values larger than `raftstore.raft-entry-max-size` are rejected.",
        undone_by="The job is stopped. The `stop-job` action has the same effect. The job's keys remain, as does any "
        "etcd alarm that it triggered.",
        plan=_plan_undo,
        inject=_noop,
        effect=_measure_effect,
        undo=_noop,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the job {fault.target}",),
        hold=_run_job,
        unavailable=_pd_members_at_risk,
        effect_within_s=15.0,
        options=(
            FaultOption(
                "prefix",
                "jobs:",
                "Key prefix, as text or as hex starting with 0x. The key number is appended, or replaces "
                "`#` if the prefix contains one.",
            ),
            FaultOption("keys", 100.0, "Number of keys to cycle through.", least=1.0),
            FaultOption("rate", 5.0, "Maximum number of updates per second, across all clients.", least=0.01),
            FaultOption("clients", 1.0, "Number of concurrent clients.", least=1.0),
            FaultOption("staggered", False, "Start the clients' updates at even intervals, rather than all together."),
            FaultOption("value_bytes", 100.0, "Size of each value, in bytes.", least=1.0),
            FaultOption(
                "into",
                "tikv",
                "Write to TiKV, or to PD's embedded etcd as some tools do to store their state.",
                ("tikv", ETCD),
            ),
            FaultOption(
                "behind_s", 0.0, "Backdate the transactions by this many seconds, to simulate data written in the past."
            ),
        ),
    ),
)
