"""Read-only actions for inspecting a cluster."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.parameters import MemberName, MinValue
from drillyard.actions.table import action
from drillyard.actions.truncation import describe_cut, with_note
from drillyard.errors import DrillyardError, Misuse

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

MAX_LOG_LINES = 1000
MAX_SERIES = 200
MAX_HISTORY_SAMPLES, MAX_HISTORY_SERIES = 30, 40
MAX_COMPARED_SAMPLES, MAX_COMPARED_SERIES = 6, 8
METRICS_TIMEOUT_S = 2.5
MAX_WINDOW_S = 30


@action(changes=False)
async def members(cluster: ClusterAccess) -> dict[str, Any]:
    """Show each member's state, and how many more failures the cluster can tolerate (null if currently unknown)."""
    from drillyard.health.report import member_state_name
    from drillyard.health.survivability import compute_survivability
    from drillyard.model.observation import ObservedStores, Probe, store_at
    from drillyard.operations.host_status import hosts_down

    seen, unreachable = await cluster.observe(), hosts_down(cluster)
    found, listed = compute_survivability(seen), seen.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())
    rows = [
        {
            "name": member.name,
            "role": member.role.value,
            "state": member_state_name(member),
            "store_id": store and store.store_id,
        }
        | ({"ended": member.exit.text} if member.exit and not member.running else {})
        | ({"ended": "its host does not answer"} if member.name in unreachable else {})
        for member in seen.started.members
        for store in [store_at(listed.stores, member.address)]
    ]
    critical = sorted(loss.member for margin in (found.pd, found.tikv) for loss in margin.critical)
    return {"members": rows, "may_fail": {"pd": found.pd.spare, "tikv": found.tikv.spare}, "must_not_fail": critical}


@action(changes=False)
async def clients(cluster: ClusterAccess) -> dict[str, Any]:
    """Show the applications' view of the cluster: each job's state, operations, errors and calls per member."""
    from drillyard.operations.applications import list_jobs

    return {"jobs": await list_jobs(cluster)}


@action(changes=False)
async def pd_members(cluster: ClusterAccess) -> dict[str, Any]:
    """Show the PD members, their health and the current leader. For leader priorities, use `pd-get /members`."""
    from drillyard.operations.pd_members import pd_members

    return await pd_members(cluster)


@action(changes=False)
async def stores(cluster: ClusterAccess) -> Any:
    """Show the stores as PD reports them, each with its member name."""
    from drillyard.clients import response_parsing

    found = await cluster.pd.read_from_any_member("/stores")
    names = {member.address: member.name for member in cluster.deployment.members}
    listed = response_parsing.as_list(response_parsing.required_field(found, "stores"))
    return found | {
        "stores": [{"member": names.get(response_parsing.parse_store(one).address)} | one for one in listed]
    }


@action(changes=False)
async def regions(
    cluster: ClusterAccess, limit: Annotated[int, "maximum number of regions", MinValue(1)] = 20
) -> dict[str, Any]:
    """List regions in key order, with their leaders and peers."""
    from drillyard.clients import response_parsing

    found = response_parsing.as_list(
        response_parsing.required_field(
            await cluster.pd.read_from_any_member(f"/regions/key?key=&limit={limit}"), "regions"
        )
    )
    names = {one["store"]["id"]: one["member"] for one in (await stores.run(cluster))["stores"]}
    for region in found:
        for peer in (region.get("leader") or {}, *(region.get("peers") or ())):
            if peer.get("store_id") in names:
                peer["member"] = names[peer["store_id"]]
    note = f"The response was cut at the limit of {limit:,}; raise `limit` to see further regions."
    return with_note(
        {"count": len(found), "regions": found}, note if len(found) >= limit and found[-1].get("end_key") else ""
    )


@action(changes=False)
async def schedulers(cluster: ClusterAccess) -> list[dict[str, Any]]:
    """List PD's schedulers, with the members that each one targets and whether it is paused."""
    from drillyard.clients.pd_api import SLOW_EVICTION, SchedulerEntry

    listed = await cluster.pd.schedulers()
    if SchedulerEntry(SLOW_EVICTION) in listed:
        listed += tuple(SchedulerEntry(SLOW_EVICTION, store_id) for store_id in await cluster.pd.evicted_slow_stores())
    names = await cluster.store_names() if any(entry.store_id for entry in listed) else {}
    paused = await cluster.pd.request("GET", "/schedulers?status=paused") or ()
    return [
        {"name": name, "members": sorted(names[o.store_id] for o in listed if o.name == name and o.store_id in names)}
        | ({"is_paused": True} if name in paused else {})
        for name in dict.fromkeys(entry.name for entry in listed)
    ]


@action(changes=False)
async def config(cluster: ClusterAccess) -> Any:
    """Show PD's settings. Any values under `temporary` override the others until they expire or are cleared with
    `pd-send POST /config?ttlSecond=0`.
    """
    shown, temporary = await cluster.pd.config(), {}
    with suppress(DrillyardError):
        temporary = await cluster.temporary_settings()
    return shown | {"temporary": temporary} if temporary else shown


@action(changes=False, is_on_host=True, works_attached=True)
async def logs(
    cluster: ClusterAccess, member: MemberName, lines: Annotated[int, "number of lines to show", MinValue(1)] = 50
) -> list[str]:
    """Show the last lines of a member's log."""
    from drillyard.operations import status

    count = min(lines, MAX_LOG_LINES)
    found = [line.text for line in await status.logs(cluster, member, count)][-count:]
    is_cut = lines > len(found) == MAX_LOG_LINES
    return with_note(found, f"The response was cut to the last {count:,} lines, the maximum." if is_cut else "")


@action(changes=False, states=("running", "paused"))
async def metrics(
    cluster: ClusterAccess,
    member: MemberName,
    match: Annotated[str, "part of the metric name"],
    window_s: Annotated[int | float | None, "seconds to sample for, such as 2", MinValue(0.1)] = None,
) -> list[str]:
    """Show a member's metrics, filtered by name. With window_s, show the current mean of each matching histogram."""
    import asyncio

    from drillyard.health.histograms import format_histogram_means

    async def scrape_metrics() -> list[str]:
        answer = await cluster.ask(cluster.member(member), "GET", "/metrics", timeout_s=METRICS_TIMEOUT_S)
        return [line for line in answer.body.decode(errors="replace").splitlines() if not line.startswith("#")]

    if window_s is None:
        found = [line for line in await scrape_metrics() if match in line]
    elif window_s > MAX_WINDOW_S:
        raise Misuse(f"window_s must be {MAX_WINDOW_S} or less, not {window_s}")
    else:
        before = await scrape_metrics()
        await asyncio.sleep(window_s)
        found = format_histogram_means(before, await scrape_metrics(), match)
    return with_note(found[:MAX_SERIES], describe_cut(len(found), MAX_SERIES, "series"))


@action(changes=False)
async def metric_history(
    cluster: ClusterAccess,
    member: MemberName,
    match: Annotated[str, "part of the metric name"],
    last_s: Annotated[int | float, "seconds of history", MinValue(1)] = 300,
) -> dict[str, Any]:
    """Show a member's recent metrics, even if it is now down. Histograms are shown as means.

    Drills and `drillyard watch` record a sample every 10 s. A missing sample is null.
    """
    from drillyard.health.metric_scrapes import build_time_series
    from drillyard.model.deployment import format_name_option
    from drillyard.watch.metric_history import MIN_PERIOD_S, read

    if not (pages := read(cluster, member, max(last_s, MIN_PERIOD_S), MAX_HISTORY_SAMPLES)):
        raise Misuse(
            f"no metrics were recorded for {member} in that period",
            f"run `drillyard watch{format_name_option(cluster.name)}` to record them",
        )
    series = list(build_time_series(list(pages.values()), match).items())
    note = describe_cut(len(series), MAX_HISTORY_SERIES, "series")
    return with_note({"ago_s": list(pages), "series": dict(series[:MAX_HISTORY_SERIES])}, note)


@action(changes=False)
async def compare_metrics(
    cluster: ClusterAccess,
    match: Annotated[str, "part of the metric name"],
    last_s: Annotated[int | float, "seconds of history", MinValue(1)] = 180,
) -> dict[str, Any]:
    """Show a metric's history on all members."""
    from drillyard.health.metric_scrapes import compare_members
    from drillyard.watch.metric_history import MIN_PERIOD_S, read

    last_s = max(last_s, MIN_PERIOD_S)
    ages, scrapes, members = list[int](), dict[str, list[str]](), (await cluster.refresh()).members
    for member in members:
        pages = read(cluster, member.name, last_s, MAX_COMPARED_SAMPLES)
        ages = ages or list(pages)
        if pages.keys() != set(ages):  # the member joined later
            pages = read(cluster, member.name, last_s, sys.maxsize)
        if pages:
            scrapes[member.name] = [pages.get(age) or pages.get(age + 1) or pages.get(age - 1, "") for age in ages]
    found = compare_members(scrapes, {member.name: member.role for member in members}, match)
    names = sorted({series.removeprefix("mean of ").partition("{")[0] for series in found})
    if len(found) > MAX_COMPARED_SERIES and len(names) > 1:
        return with_note(
            {"names": names}, "Too many series match, so only names are shown; use one of them as `match`."
        )
    note = describe_cut(len(found), MAX_COMPARED_SERIES, "series")
    return with_note({"ago_s": ages, "series": dict(list(found.items())[:MAX_COMPARED_SERIES])}, note)
