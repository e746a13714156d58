"""Last-resort recovery actions, equivalent to `pd-recover` and `pd-ctl unsafe`.

They rebuild PD from one surviving member or from scratch, and recover regions that have permanently lost their
quorum.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost
from drillyard.actions.hosts import require_ability
from drillyard.actions.parameters import MAX_NUMBER, MinValue, PdName
from drillyard.actions.table import action
from drillyard.errors import Misuse, RuntimeRefusal, WrongState
from drillyard.inputs.limits import short_repr

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

FORCE = "--force-new-cluster"
ELECTION_TIMEOUT_S = 60.0
ID_MARGIN = 100_000_000
UNSAFE_RECOVERY_PATH = "/admin/unsafe/remove-failed-stores"
RECOVERY_TIMEOUT_S = 300  # as in pd-ctl; a recovery on real servers often takes more than a minute
ABORT_GRACE_S = 100.0  # extra time that PD needs to abort a recovery after its timeout


# ---- PD ----


async def _cost_of_forcing_new_cluster(cluster: ClusterAccess, member: str) -> ActionCost:
    from drillyard.model.member import Ability

    require_ability(cluster, member, Ability.CONFIG_FILE)
    pds = cluster.deployment.members_with_role(cluster.member(member).role)
    if 2 * sum(pd.running for pd in pds) > len(pds):
        raise WrongState(
            "a majority of PD members is still running and would continue as a separate cluster",
            "use `replace` on the failed members, one at a time",
        )
    return ActionCost(is_final=True, lowers_redundancy=True)


@action(effects=["recover-pd", "start {member}"], cost=_cost_of_forcing_new_cluster, is_on_host=True, operates=True)
async def force_new_cluster(cluster: ClusterAccess, member: PdName) -> str:
    """Start a PD member once with --force-new-cluster, so that it keeps its data and becomes the only PD member.

    Afterwards, run `pd-recover` and restart the member. Use `replace` to make the other members rejoin.
    """
    from contextlib import suppress

    from drillyard.clients.calls import CallFailed
    from drillyard.model.deployment import Operation
    from drillyard.operations.operate import operate
    from drillyard.system.waiting import Deadline, poll_until

    async def has_leader() -> bool | None:
        with suppress(CallFailed):
            return (await cluster.ask(cluster.member(member), "GET", "/pd/api/v1/leader")).status == 200 or None
        return None

    resizing, usual = cluster.runtime.resizer(cluster.name), cluster.deployment.topology.member(member).membership
    with resizing.exclusive():
        await resizing.set_membership_flag(member, FORCE)
        try:
            await operate(cluster, Operation.RESTART if cluster.member(member).running else Operation.START, member)
        finally:
            await resizing.set_membership_flag(member, usual.removeprefix(FORCE))
        if not await poll_until(has_leader, Deadline.after(cluster.clock, ELECTION_TIMEOUT_S), poll_s=0.5):
            raise RuntimeRefusal(f"{member} did not become the leader", "check its log")
    return f"{member} is the only member of PD."


async def _cost_of_recovering(
    cluster: ClusterAccess, member: str, cluster_id: str | None = None, alloc_id: int | None = None
) -> ActionCost:
    if (cluster_id is None) != (alloc_id is None):
        raise Misuse(
            "cluster_id and alloc_id must be given together",
            "pass both if PD is empty, or neither if it still has its data",
        )
    if cluster_id is not None and not (
        cluster_id.isascii() and cluster_id.isdecimal() and 0 < int(cluster_id) <= 2 * MAX_NUMBER
    ):
        raise Misuse(f"{short_repr(cluster_id)} is not a valid cluster ID", "look up the ID in a store's log")
    return ActionCost(is_final=True)


@action(effects=["recover-pd"], states=("running",), cost=_cost_of_recovering)
async def pd_recover(
    cluster: ClusterAccess,
    member: PdName,
    cluster_id: Annotated[str | None, "only for an empty PD: the cluster ID that the stores use"] = None,
    alloc_id: Annotated[
        int | None, "only for an empty PD: a number higher than any ID ever allocated", MinValue(1)
    ] = None,
) -> str:
    """Recover PD's metadata, like the `pd-recover` tool. Omit both IDs to get the tool's --from-old-member mode,
    which is for use after `force-new-cluster`.

    Afterwards, restart all PD members and then the stores.
    """
    from drillyard.clients import etcd
    from drillyard.wire import metapb

    async def read_number(key: str) -> int:
        return etcd.first_value_as_int(await cluster.request_etcd("kv/range", {"key": etcd.encode_base64(key)}, member))

    def build_put_request(key: str, value: int | bytes) -> dict[str, Any]:
        data = value.to_bytes(8, "big") if isinstance(value, int) else value
        return {"request_put": {"key": etcd.encode_base64(key), "value": etcd.encode_base64(data)}}

    present = await read_number("/pd/cluster_id")
    number = int(cluster_id) if cluster_id else present
    if number != present == cluster.cluster_id:
        raise WrongState(f"PD still has this cluster's original ID, {present}", "do not pass a different cluster_id")
    root = f"/pd/{number}"
    if alloc_id is None:
        stores = {"key": etcd.encode_base64(f"{root}/raft/s"), "range_end": etcd.encode_base64(f"{root}/raft/t")}
        floor = await read_number(f"{root}/alloc_id") + ID_MARGIN
        writes = [build_put_request(f"{root}/alloc_id", floor), {"request_delete_range": stores}]
    else:
        writes = [
            build_put_request("/pd/cluster_id", number),
            build_put_request(f"{root}/alloc_id", alloc_id),
            build_put_request(f"{root}/raft", metapb.Cluster(id=number).SerializeToString()),
            build_put_request(f"{root}/raft/status/raft_bootstrap_time", int(cluster.clock.now() * 1e9)),
        ]
    is_new = {"key": etcd.encode_base64(f"{root}/raft"), "target": "CREATE", "create_revision": 0}
    compare = is_new | {"result": "NOT_EQUAL" if alloc_id is None else "EQUAL"}
    if not (await cluster.request_etcd("kv/txn", {"compare": [compare], "success": writes}, member)).get("succeeded"):
        raise RuntimeRefusal(f"the cluster is {'not' if alloc_id is None else 'already'} bootstrapped")
    return "It is recovered. Restart PD."


# ---- Stores ----


async def _cost_of_removing_failed_stores(cluster: ClusterAccess, members: str, timeout_s: float) -> ActionCost:
    stores = [member.name for member in cluster.deployment.members if member.role.value == "tikv"]
    if unknown := [name for name in _split_member_names(members) if name not in stores]:
        raise Misuse(f"there is no store {short_repr(unknown[0])}", f"use one of: {', '.join(stores)}")
    return ActionCost(is_final=True, lowers_redundancy=True)


def _split_member_names(members: str) -> list[str]:
    return [name.strip() for name in members.split(",")]


@action(effects=["unsafe-recovery"], cost=_cost_of_removing_failed_stores)
async def remove_failed_stores(
    cluster: ClusterAccess,
    members: Annotated[str, "comma-separated names of all permanently lost stores"],
    timeout_s: Annotated[int, "seconds before PD aborts the recovery", MinValue(1)] = RECOVERY_TIMEOUT_S,
) -> list[str]:
    """Recover regions that have lost quorum (`pd-ctl unsafe`). Writes may be lost, and the stores can never rejoin.

    PD accepts only stores that have sent no heartbeat for 20 s.
    """
    from drillyard.system.waiting import Deadline, poll_until

    async def poll_recovery_stages() -> list[str] | None:
        found = [str(one["info"]) for one in await cluster.pd.request("GET", f"{UNSAFE_RECOVERY_PATH}/show")]
        return found if found[-1].lower().startswith(("unsafe recovery f", "no on-going")) else None

    ids = [(await cluster.store_of(name)).store_id for name in _split_member_names(members)]
    await cluster.pd.request_once("POST", UNSAFE_RECOVERY_PATH, {"stores": ids, "timeout": timeout_s})
    found = await poll_until(poll_recovery_stages, Deadline.after(cluster.clock, timeout_s + ABORT_GRACE_S), poll_s=1.0)
    if not found or "finished" not in found[-1].lower():
        raise RuntimeRefusal(
            found[-1] if found else "the recovery did not finish in time", f"see `pd-get {UNSAFE_RECOVERY_PATH}/show`"
        )
    return found
