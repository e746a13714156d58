"""Rules that explain more precisely than the health checks why a member is down."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from drillyard.health.causes.exit_rules import REMOVED_STORE_FIX
from drillyard.health.findings.rule import (
    REDUCED_TOLERANCE,
    UNRESPONSIVE,
    Match,
    list_briefly,
    names_of,
    rule,
)
from drillyard.health.findings.survey import Survey, SurveyedMember

DUPLICATE_ADDRESS = "duplicate-store-address"


def _stores_with_cause(survey: Survey, name: str) -> list[SurveyedMember]:
    affected = {member for cause in survey.check_causes if cause.name == name for member in cause.members}
    return [store for store in survey.stores if store.name in affected]


def _stores_started_empty(survey: Survey) -> list[SurveyedMember]:
    """Return the stores that PD rejected under a new ID. A known ID would mean that data directories were swapped."""
    known = {None, *(one.store.store_id for one in survey.stores)}
    return [one for one in survey.stores if one.store.store_id and one.host.rejected_store_id not in known]


@rule("host-down", "a member's host does not respond", ("killed", "stopped", *UNRESPONSIVE), REDUCED_TOLERANCE)
def host_down(survey: Survey) -> Iterator[Match]:
    if down := [member for member in survey.members if member.host.is_down]:
        yield Match(
            names_of(down),
            list_briefly(f"{name}'s host does not respond" for name in names_of(down)),
            f"ping -c 3 {shlex.quote(down[0].address.rpartition(':')[0])}",
            "ask the host's owner whether it will come back with its disk; remove the member only if it will not",
        )


@rule(
    "wrong-data-dir", "PD rejects a store as a duplicate, and its host has another data directory", (DUPLICATE_ADDRESS,)
)
def wrong_data_dir(survey: Survey) -> Iterator[Match]:
    for store in _stores_started_empty(survey):
        for path in store.host.other_data_dirs[:1]:
            yield Match(
                (store.name,),
                f"{store.name} started as a new store, but its old data may be in {path}",
                survey.pd_ctl("store"),
                f"{survey.act('set-data-dir', member=store.name, path=path)}, "
                f"then `drillyard start {store.name}{survey.option}`",
            )


@rule(
    "data-lost",
    "PD rejects a store as a duplicate, and its host has no other data directory",
    (DUPLICATE_ADDRESS,),
    REDUCED_TOLERANCE,
)
def data_lost(survey: Survey) -> Iterator[Match]:
    for store in _stores_started_empty(survey):
        if store.host.other_data_dirs:
            continue
        others = [other for other in survey.stores if other is not store]
        if len(others) < 2 or _fewest_voters(survey) < 3:
            fix = "the other stores may not hold a majority of the replicas, so ask the cluster's owner for a backup"
        elif down := [other.name for other in others if not other.is_active]:
            fix = f"bring back {list_briefly(down)} first, and only then replace {store.name}"
        else:
            fix = f"`drillyard replace {store.name}{survey.option}`"
        measured = f"{store.name} started as a new store, and none of its directories contains its old data"
        yield Match((store.name,), measured, survey.pd_ctl("store"), fix)


def _fewest_voters(survey: Survey) -> int:
    """Return the fewest voters that a region may have. If the health checks did not add up the rules, guess low."""
    rules = (one.get("count", 0) for one in survey.placement_rules if one.get("role") != "learner")
    return int(min(survey.voter_counts or (survey.settings.get("replication.max-replicas", 0), *rules)))


@rule(
    "pd-data-lost",
    "most stores reject PD's cluster ID",
    explains=("cluster-id-mismatch", "foreign-cluster"),
    data="the stores still have all the data, but PD has lost the cluster's metadata",
)
def pd_started_empty(survey: Survey) -> Iterator[Match]:
    rejecting = _stores_with_cause(survey, "cluster-id-mismatch")
    if len(rejecting) > max(1, len(survey.stores) / 2):
        yield Match(
            (),
            f"PD has a different cluster ID than {list_briefly(names_of(rejecting))}",
            survey.pd_ctl("cluster"),
            "keep the stores' data, and ask the cluster's owner whether PD's old data directories still exist; if "
            "not, PD has to be rebuilt with pd-recover, using the cluster ID in the stores' logs",
        )


@rule("store-tombstone", "a store that is not running is a tombstone in PD", ("stopped", "killed", "store-down"))
def retired_store(survey: Survey) -> Iterator[Match]:
    for store in survey.stores:
        if not store.is_active and store.store.state == "Tombstone":
            yield Match(
                (store.name,),
                f"{store.name} was permanently removed from the cluster, but is still listed as a member",
                survey.pd_ctl("store --state Tombstone"),
                REMOVED_STORE_FIX,
            )


@rule("slow-start", "a store's log shows that it is still reading its Raft logs or loading its regions", UNRESPONSIVE)
def loading_store(survey: Survey) -> Iterator[Match]:
    for store in survey.stores:
        if store.host.is_loading:
            yield Match(
                (store.name,),
                f"{store.name} is still reading its Raft logs or loading its regions",
                survey.pd_ctl("store"),
                "keep waiting while the process reads its disk, because a restart would begin again: "
                f"`drillyard verify --wait{survey.option}`",
            )


RULES = (host_down, wrong_data_dir, data_lost, pd_started_empty, retired_store, loading_store)
