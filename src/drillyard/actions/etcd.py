"""Maintenance actions for PD's embedded etcd, modelled on `etcdctl` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost
from drillyard.actions.effects import ActionCall
from drillyard.actions.parameters import PdName
from drillyard.actions.table import action

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

MAX_KEYS_SHOWN, MAX_KEYS_READ = 30, 10_000
PD_KEY_PREFIXES = ("/pd", "/config/ttl/", "/global/config", "resource_group/")


@action(changes=False, states=("running",))
async def etcd_status(cluster: ClusterAccess, member: PdName) -> dict[str, Any]:
    """Show a PD member's etcd database size, active alarms and most frequently written keys."""
    from drillyard.clients import etcd

    status = await cluster.request_etcd("maintenance/status", {}, member)
    every_key = {
        "key": etcd.encode_base64("\0"),
        "range_end": etcd.encode_base64("\0"),
        "keys_only": True,
        "limit": MAX_KEYS_READ,
    }
    pairs = (await cluster.request_etcd("kv/range", every_key | {"serializable": True}, member)).get("kvs", ())
    versions = {
        etcd.decode_base64(pair["key"]).decode(errors="backslashreplace"): int(pair.get("version", 0)) for pair in pairs
    }
    return {
        "db_size": int(status.get("dbSize", 0)),
        "db_size_in_use": int(status.get("dbSizeInUse", 0)),
        "errors": status.get("errors", []),
        "versions": dict(sorted(versions.items(), key=lambda one: -one[1])[:MAX_KEYS_SHOWN]),
    }


async def _cost_of_compacting(cluster: ClusterAccess) -> ActionCost:
    return ActionCost(is_final=True)


@action(effects=["maintain"], cost=_cost_of_compacting)
async def etcd_compact(cluster: ClusterAccess) -> dict[str, int]:
    """Discard old revisions in PD's etcd, which reduces the database space in use."""

    revision = (await cluster.request_etcd("maintenance/status", {}))["header"]["revision"]
    await cluster.request_etcd("kv/compaction", {"revision": revision, "physical": True})
    return {"revision": int(revision)}


@action(
    effects=["maintain"],
    states=("running",),
    load_warning="The member serves no etcd requests meanwhile. If it is the PD leader, PD may hold an election.",
)
async def etcd_defragment(cluster: ClusterAccess, member: PdName) -> str:
    """Defragment one PD member's etcd database, shrinking the file to the space in use."""

    await cluster.request_etcd("maintenance/defragment", {}, member)
    return f"{member} is defragmented."


@action(effects=["maintain"])
async def etcd_disarm(cluster: ClusterAccess) -> list[str]:
    """Clear the NOSPACE alarm in PD's etcd. The alarm is raised again if its cause persists."""

    listed = (await cluster.request_etcd("maintenance/alarm", {})).get("alarms", ())
    alarms = [alarm for alarm in listed if alarm["alarm"] == "NOSPACE"]
    for alarm in alarms:
        await cluster.request_etcd("maintenance/alarm", {"action": "DEACTIVATE", **alarm})
    return [alarm["alarm"] for alarm in alarms]


async def _cost_of_deleting(cluster: ClusterAccess, key: str) -> ActionCost:
    return ActionCost(is_final=True)


def _effects_of_deleting(call: ActionCall) -> list[str]:
    return ["administer" if call.text("key").startswith(PD_KEY_PREFIXES) else "maintain"]


@action(effects=[_effects_of_deleting], cost=_cost_of_deleting)
async def etcd_delete(
    cluster: ClusterAccess, key: Annotated[str, "key to delete; <cluster-id> is replaced with the cluster ID"]
) -> dict[str, int]:
    """Delete one key from PD's etcd."""
    from drillyard.clients import etcd

    body = {"key": etcd.encode_base64(key.replace("<cluster-id>", str(cluster.cluster_id)))}
    return {"deleted": int((await cluster.request_etcd("kv/deleterange", body)).get("deleted", 0))}
