"""Formats the output of `pd-ctl unsafe remove-failed-stores show` as the real PD does."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta

from drillyard.emulator.placement.go_text import go_text
from drillyard.emulator.placement.views import EPOCH, Json
from drillyard.wire import keys, metapb, pdpb

_SIGN_BIT = 1 << 63


def progress_entry(info: str, now_ns: int, details: Sequence[str] = (), actions: Json = None) -> Json:
    time = (EPOCH + timedelta(milliseconds=now_ns // 10**6)).strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]
    shown = {"info": info, "time": time, "actions": actions, "details": list(details)}
    return {name: value for name, value in shown.items() if value}


def format_ids(ids: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(ids)))


def describe_plans(plans: Mapping[int, pdpb.RecoveryPlan]) -> dict[str, list[str]]:
    return dict(sorted((f"store {store_id}", _describe_plan(plan)) for store_id, plan in plans.items()))


def _describe_plan(plan: pdpb.RecoveryPlan) -> list[str]:
    if plan.HasField("force_leader"):
        return [f"force leader on regions: {', '.join(map(str, plan.force_leader.enter_force_leaders))}"]
    return [
        *(
            f"region {demote.region_id} demotes peers {', '.join(map(_format_peer, demote.failed_voters))}"
            for demote in plan.demotes
        ),
        *(f"tombstone the peer of region {region_id}" for region_id in plan.tombstones),
        *(f"create region {region.id}: {_format_region(region)}" for region in plan.creates),
    ]


def _format_peer(peer: metapb.Peer) -> str:
    return f"{{ {go_text(peer)}}}"


def _format_region(region: metapb.Region) -> str:
    shown = metapb.Region()
    shown.CopyFrom(region)
    shown.start_key, shown.end_key = keys.to_hex(region.start_key).encode(), keys.to_hex(region.end_key).encode()
    return go_text(shown).replace("<", "{ ").replace(">", "}").rstrip()


def describe_data_loss(affected: Iterable[metapb.Region], created: Sequence[int]) -> list[str]:
    """Describe possible data loss: TiDB meta regions (key prefix `m`), tables (`t`) and recreated regions."""
    starts = [(region.id, _decode_key(region.start_key)) for region in affected]
    metas = {region_id for region_id, start in starts if start[:1] == b"m"}
    tables = {
        int.from_bytes(start[1:9]) - _SIGN_BIT for _, start in starts if start[:1] == b"t" and len(start) >= 9
    } - {0}
    return [
        *([f"affected meta regions: {format_ids(metas)}"] if metas else []),
        *([f"affected table ids: {format_ids(tables)}"] if tables else []),
        f"newly created empty regions: {format_ids(created)}" if created else "no newly created empty regions",
    ]


def _decode_key(key: bytes) -> bytes:
    try:
        return keys.decode(key)[0]
    except keys.BadKey:
        return b""
