"""Rules for slow and blocked network links."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from statistics import median_low

from drillyard.health.findings.rule import (
    UNRESPONSIVE,
    Match,
    format_duration,
    list_briefly,
    names_of,
    rule,
    suggest_moving_leaders,
)
from drillyard.health.findings.survey import Survey, SurveyedMember
from drillyard.model.links import CLIENTS
from drillyard.model.observation import SILENT_STATES

SLOW_LINK_S = 0.1


def _ping_command(member: SurveyedMember) -> str:
    return member.curl("/status", "-s -o /dev/null -m 5 -w '%{time_total}'")


def _members_expected_nearby(survey: Survey) -> Sequence[SurveyedMember]:
    """Leave out the members without leaders if placement rules set up a standby site, which may be far away."""
    if not any(
        rule.get("role") in ("follower", "learner") and rule.get("label_constraints") for rule in survey.placement_rules
    ):
        return survey.members
    leader = survey.pd_leader
    return [one for one in survey.members if one.store.leaders or one.store.is_evicted or one is leader]


def round_trips_by_member(survey: Survey) -> Mapping[str, list[float]]:
    """Return the times of each member's working links to other members, whichever end measured them."""
    times = defaultdict(list)
    for member in survey.members:
        for peer, took_s in member.round_trips_s.items():
            if peer != CLIENTS and took_s is not None:
                times[member.name].append(took_s)
                times[peer].append(took_s)
    return times


@rule("link-cut", "a store responds to other stores, but not to this machine", (*UNRESPONSIVE, "leaders-evicted"))
def cut_from_clients(survey: Survey) -> Iterator[Match]:
    times = round_trips_by_member(survey)
    cut = [one for one in survey.stores if one.round_trips_s.get(CLIENTS, 0) is None and times.get(one.name)]
    if cut:
        yield Match(
            names_of(cut),
            f"other stores can reach {list_briefly(names_of(cut))}, but this machine cannot",
            _ping_command(cut[0]),
            f"repair the firewall or route between clients and {cut[0].address}"
            # On an attached cluster, the applications may use a different route than this machine.
            + ("" if survey.is_attached else suggest_moving_leaders(survey, cut)),
        )


@rule("link-cut", "a store cannot reach the PD leader, although other stores can", UNRESPONSIVE)
def cut_from_pd(survey: Survey) -> Iterator[Match]:
    leader = survey.pd_leader
    if leader is None or not any(store.round_trips_s.get(leader.name) is not None for store in survey.stores):
        return
    silent = (store for store in survey.stores if store.store.state in SILENT_STATES)
    if cut := [store for store in silent if store.round_trips_s.get(leader.name, 0) is None]:
        yield Match(
            names_of(cut),
            f"{list_briefly(names_of(cut))} cannot reach the PD leader {leader.name}, so PD gets no heartbeats",
            survey.pd_ctl(f"store {cut[0].store.store_id}"),
            f"repair the firewall or route to {leader.address}"
            + ("" if survey.is_attached else suggest_moving_leaders(survey, [leader])),
        )


@rule(
    "link-slow",
    f"every round trip between a member and the others takes over {format_duration(SLOW_LINK_S)}",
    explains=(*UNRESPONSIVE, "link-cut", "leaders-evicted"),
)
def slow_between_members(survey: Survey) -> Iterator[Match]:
    best = {name: min(times) for name, times in round_trips_by_member(survey).items() if len(times) > 1}
    if slow := [member for member in _members_expected_nearby(survey) if best.get(member.name, 0) > SLOW_LINK_S]:
        yield Match(
            names_of(slow),
            list_briefly(f"a round trip to {name} takes {format_duration(best[name])}" for name in names_of(slow)),
            f"{_ping_command(slow[0])}  # on another member's host",
            f"check the network path to {slow[0].address} (`mtr`){suggest_moving_leaders(survey, slow)}",
            is_critical=any(member.store.leaders or member is survey.pd_leader for member in slow),
        )


@rule(
    "link-slow",
    f"a round trip from here to a member takes {format_duration(SLOW_LINK_S)} more than twice the usual time",
)
def slow_from_clients(survey: Survey) -> Iterator[Match]:
    times = {one.name: took_s for one in survey.members if (took_s := one.round_trips_s.get(CLIENTS)) is not None}
    usual_s = median_low(times.values() or [0.0])  # this machine may be far away, or busy
    if slow := [
        member for member in _members_expected_nearby(survey) if times.get(member.name, 0) > 2 * usual_s + SLOW_LINK_S
    ]:
        yield Match(
            names_of(slow),
            list_briefly(
                f"{name} responds to this machine in {format_duration(times[name])}" for name in names_of(slow)
            ),
            _ping_command(slow[0]),
            f"check the network path from the clients to {slow[0].address} (`mtr`)",
            is_critical=False,
        )


RULES = (cut_from_clients, cut_from_pd, slow_between_members, slow_from_clients)
