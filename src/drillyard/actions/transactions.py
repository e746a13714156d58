"""Actions that stop application jobs, list transaction locks and roll back old transactions."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost
from drillyard.actions.parameters import MinValue
from drillyard.actions.table import action
from drillyard.errors import Misuse, RuntimeRefusal

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess
    from drillyard.wire import kvrpcpb

MIN_ROLLBACK_AGE_S = 5
MAX_REGIONS = 1024
SCAN_TIMEOUT_S = 2.5  # timeout for scanning one region's locks

Age = Annotated[int | float, "minimum transaction age, in seconds", MinValue(0)]


async def _check_region_count(cluster: ClusterAccess) -> None:
    """Raise Misuse if an attached cluster is too large for a lock scan, which visits every region."""
    if (await cluster.require_running()).is_attached and (count := await cluster.pd.region_count()) > MAX_REGIONS:
        raise Misuse(
            f"the attached cluster has {count} regions, too many to scan for locks", f"the limit is {MAX_REGIONS}"
        )


@action(changes=False)
async def locks(cluster: ClusterAccess, older_s: Age = 2) -> list[dict[str, Any]]:
    """List the transactions that hold locks, with each one's age, primary key and TTL (counted from its start)."""
    from drillyard.clients.old_locks import find_old_locks
    from drillyard.clients.timestamps import physical_ms

    await _check_region_count(cluster)
    async with cluster.txn_client(SCAN_TIMEOUT_S) as client:
        found = await find_old_locks(client, older_s)
        now_ms = physical_ms(await client.timestamps.get(client.new_deadline()))
    # Keep each transaction's lock with the longest TTL, which is its primary lock.
    longest = {lock.lock_version: lock for lock in sorted(found, key=lambda lock: lock.lock_ttl)}
    return [
        row
        | {
            "age_s": round((now_ms - physical_ms(lock.lock_version)) / 1000, 1),
            "primary": lock.primary_lock.decode(errors="backslashreplace"),
            "ttl_s": round(lock.lock_ttl / 1000, 1),
        }
        for row in _group_by_transaction(found)
        for lock in [longest[row["transaction"]]]
    ]


async def _cost_of_ending_transactions(
    cluster: ClusterAccess, older_s: float, primary: str | None = None
) -> ActionCost:
    if older_s < MIN_ROLLBACK_AGE_S and primary is None:
        raise Misuse(
            f"older_s must be at least {MIN_ROLLBACK_AGE_S}, because the clients of younger transactions may be alive"
        )
    return ActionCost(is_final=True)


@action(effects=["end-transactions"], cost=_cost_of_ending_transactions)
async def end_transactions(
    cluster: ClusterAccess,
    older_s: Age = 10,
    primary: Annotated[
        str | None, "roll back only the transaction with this primary key (see `locks`), regardless of its age"
    ] = None,
) -> list[dict[str, Any]]:
    """Roll back old transactions that still hold locks. Intended for transactions whose clients are gone."""
    from drillyard.clients import old_locks

    await _check_region_count(cluster)
    async with cluster.txn_client() as client:
        found = await old_locks.find_old_locks(client, older_s if primary is None else 0)
        found = [lock for lock in found if primary in (None, lock.primary_lock.decode(errors="backslashreplace"))]
        await old_locks.roll_back_transactions(client, found)
    return _group_by_transaction(found)


async def _find_job_fault_ids(cluster: ClusterAccess, job: str) -> list[int]:
    """Return the IDs of the injected faults that run this job. Raises Misuse if there are none.

    The error must not reveal to the operator that jobs are injected as faults.
    """
    from drillyard.faults import inject
    from drillyard.faults.jobs import JOB

    faults = await inject.list_active_faults(cluster.scope, cluster.name)
    if not (found := [fault.id for fault in faults if (fault.fault.kind, fault.fault.target) == (JOB, job)]):
        raise Misuse(
            f"there is no job {job!r:.80} that this action can stop",
            "`clients` lists the jobs; an application that has settings is stopped with `edit-job setting=enabled`",
        )
    return found


async def _cost_of_stopping(cluster: ClusterAccess, job: str) -> ActionCost:
    await _find_job_fault_ids(cluster, job)
    return ActionCost(is_final=True)


@action(effects=["stop-job"], cost=_cost_of_stopping)
async def stop_job(cluster: ClusterAccess, job: Annotated[str, "job name, as listed by `clients`"]) -> str:
    """Stop an application job, leaving its work unfinished."""
    from drillyard.faults import inject
    from drillyard.faults.ledger import UndoneBy

    for number in await _find_job_fault_ids(cluster, job):
        try:
            await inject.heal(cluster, number, by=UndoneBy.HANDLED)
        except RuntimeRefusal as error:
            raise RuntimeRefusal(f"{job} has not stopped yet", "try again") from error
    return f"{job} is stopped."


def _group_by_transaction(found: list[kvrpcpb.LockInfo]) -> list[dict[str, Any]]:
    counts = Counter(lock.lock_version for lock in found)
    first = {lock.lock_version: lock.key.decode(errors="backslashreplace") for lock in reversed(found)}
    return [{"transaction": start, "keys": count, "first": first[start]} for start, count in counts.items()]
