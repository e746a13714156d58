"""A second application: a named job that updates keys of its own in transactions, at a rate, with values of a size.

Its options make the trouble: many clients on one key conflict, and a large value is refused. It runs in the guard, and
reports as a load does, so the action `clients` shows it.
"""

from __future__ import annotations

import asyncio
import json
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, BinaryIO

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.faults.locks import job_name, prefix_of
from drillyard.model.topology import Role
from drillyard.system import environment, locks

if TYPE_CHECKING:
    from drillyard.clients.txn import TxnClient
    from drillyard.load.pacing import OperationResult

JOB, ETCD = "job", "etcd"
LIMITS = {"rate": 1000, "clients": 64, "keys": 100_000, "value_bytes": 16 << 20, "behind_s": 365 * 86_400}
STRIDE = 618_041  # a prime above any number of keys: updates that follow each other are far apart


async def _plan(cluster: ClusterAccess, fault: Fault) -> Undo:
    job_name(fault.target)
    if prefix_of(str(fault.options["prefix"])).startswith(b"/pd") and fault.options["into"] == ETCD:
        raise FaultRefused("the keys under /pd are PD's own", "give another prefix")
    for name, most in LIMITS.items():
        if float(fault.options[name]) > most:
            raise FaultRefused(f"{name} of a job is too high", f"give at most {most}")
    return {"cluster_id": await cluster.pd.cluster_id()}


async def _nothing(*_: object) -> None:
    """The job is its `hold`: it begins and ends with that."""


def _key(prefix: bytes, number: int) -> bytes:
    before, _, after = prefix.partition(b"#")
    return b"%b%d%b" % (before, number, after)


async def _update(client: TxnClient, key: bytes, size: int) -> OperationResult:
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
        await cluster.etcd("kv/put", {"key": etcd.coded(key), "value": etcd.coded(bytes(size))})
    except CallFailed as failed:
        return OperationResult(AttemptResult.FAILED, key.decode(errors="backslashreplace"), failed.text)
    return OperationResult(AttemptResult.OK)


async def _work(cluster: ClusterAccess, fault: Fault, lines: BinaryIO) -> None:
    """All clients start an update together, as often as the rate says."""
    from drillyard.load.pacing import Tally

    def report(line: dict[str, Any]) -> None:
        lines.write(json.dumps(line).encode() + b"\n")

    async def one(client: TxnClient) -> None:
        began, key = clock.monotonic(), _key(prefix, next(numbers) * STRIDE % keys)
        update = _put_in_etcd(cluster, key, size) if fault.options["into"] == ETCD else _update(client, key, size)
        tally.add(await update, clock.monotonic() - began)

    async def each_second() -> None:
        while True:
            await asyncio.sleep(1.0)
            tally.second()

    clients, keys, size = (int(float(fault.options[name])) for name in ("clients", "keys", "value_bytes"))
    clock, prefix, numbers = cluster.clock, prefix_of(str(fault.options["prefix"])), count()
    tally, pause = Tally(report, clock), partial(asyncio.sleep, clients / float(fault.options["rate"]))
    reporting = asyncio.create_task(each_second())
    try:
        async with cluster.transactions() as client:
            client.timestamps.behind_ms = int(float(fault.options["behind_s"]) * 1000)
            while True:
                await asyncio.gather(pause(), *(one(client) for _ in range(clients)))
    finally:
        reporting.cancel()
        report({"kind": "end", "at": clock.now()})


async def _run(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    from drillyard.load import feed

    if cluster.cluster_id == undo["cluster_id"]:
        path = feed.new_file(feed.folder_of(cluster.home), feed.prefix_of(cluster.name), feed.SUFFIX)
        with locks.holding(path), path.open("wb", buffering=0) as lines:
            lines.write(feed.first_line(fault.target, cluster.cluster_id, cluster.clock.now()))
            await _work(cluster, fault, lines)
    return True


async def _effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    from drillyard.load import feed

    loads = feed.loads_of(feed.folder_of(cluster.home), cluster.name, undo["cluster_id"])
    own = (line for load in loads if load.name == fault.target and load.is_running for line in load.lines)
    second = next((one for one in own if one["kind"] == "second" and one["operations"] + one["failed"]), None)
    return f"in one second, {second['operations']} updates succeeded and {second['failed']} failed" if second else ""


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return True


def _filled(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    """The PD members, if it may fill their etcd."""
    pds = cluster.deployment.of_role(Role.PD) if fault.options.get("into") == ETCD else ()
    return tuple(pd.name for pd in pds)


KINDS = (
    FaultKind(
        name=JOB,
        about="Run a second application that updates keys of its own in transactions.",
        target="a name for the job",
        seen="The action `clients` shows the job with its errors. Clients that share a key conflict, and a value above "
        "`raftstore.raft-entry-max-size` is refused.",
        undone_by="The job is stopped. The action `stop-job` does that, too. Its keys stay, and so does an "
        "alarm of etcd.",
        plan=_plan,
        inject=_nothing,
        effect=_effect,
        undo=_nothing,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the job {fault.target}",),
        hold=_run,
        unavailable=_filled,
        effect_within_s=15.0,
        options=(
            FaultOption(
                "prefix",
                "jobs:",
                "How its keys begin: a text, or 0x and hexadecimal digits. Their number follows, or stands for a `#`.",
            ),
            FaultOption("keys", 100.0, "How many keys it updates in turn.", least=1.0),
            FaultOption("rate", 5.0, "Updates a second, at most.", least=0.01),
            FaultOption("clients", 1.0, "How many updates begin together.", least=1.0),
            FaultOption("value_bytes", 100.0, "The size of each value.", least=1.0),
            FaultOption("into", "tikv", "Where it writes: tools keep their state in PD's etcd.", ("tikv", ETCD)),
            FaultOption("behind_s", 0.0, "Its timestamps are so old: it stands for work that was done earlier."),
        ),
    ),
)
