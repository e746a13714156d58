"""Incidents that combine a weakness, a trigger that turns it into an overload, and automation that restores it.

Loads are shares of one store's CPU. A healthy cluster survives every trigger, and so shows what a repair must reach.
Not every combination makes a good incident; `kept_overloads.py` lists those that do.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from itertools import product

from drillyard.drills.rulesets.shift.clusters import PD_MEMBERS
from drillyard.drills.rulesets.shift.drill import ShiftMessage
from drillyard.drills.rulesets.shift.events.degradations import CLIENT_LINKS
from drillyard.drills.rulesets.shift.events.parts import (
    DOWN,
    IMPAIRED,
    LAG_S,
    PREPARE_S,
    Claim,
    EventBuilder,
    ShiftEvent,
    Slot,
    event_kind,
    setting_keys,
)
from drillyard.drills.rulesets.shift.jobs.applications import MainApplications, draw_main_applications, rate_for
from drillyard.drills.rulesets.shift.jobs.crontabs import HARMLESS_SETTINGS, Crontabs
from drillyard.drills.rulesets.shift.jobs.forecasts import draw_forecast
from drillyard.drills.rulesets.shift.jobs.plan import (
    CORES,
    QUEUE_LIMIT,
    THREADS,
    JobPlan,
    LoadTrigger,
)
from drillyard.drills.rulesets.shift.rules import OVERLOAD_RESPOND_S, TEST_S, TEST_TOLERANCE_S
from drillyard.model import jobs
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, Requirement
from drillyard.model.jobs import ENABLED, RATE_LIMIT, RETRIES, TIMEOUT_MS, JobValue
from drillyard.model.state import keys

WEAKNESSES = {
    "eager-retries": "{users} retries too soon and too often",
    "unthrottled-scan": "{export} has no rate limit",
    "small-pool": "The read pools have one thread",
    "no-headroom": "{batch} takes all spare capacity",
    "pinned-leaders": "All leaders are kept on {store}",
}
TRIGGERS = {
    "surge": "Marketing: a push notification has just gone out to the users of {users}. There are several a day.",
    "peak": "Product: the sale has begun, so {users} will stay much busier than usual.",
    "export": "Analytics: {export} has started. It will run for some hours.",
    "eviction": "Network: our tooling has evicted the leaders from {others} for work on a switch. More work follows.",
}
AUTOMATIONS = ("manager", "script", "two-managers", "guarded-script")

SURGE_FACTOR, SURGE_S, PEAK_FACTOR = 7.0, 3.0, 2.4
GREEDY_BATCH_LOAD = 0.35


@dataclass(frozen=True, slots=True)
class Combination:
    weakness: str
    trigger: str
    automation: str

    @property
    def name(self) -> str:
        return f"{self.weakness}+{self.trigger}+{self.automation}"

    @property
    def moves_leaders(self) -> bool:
        """Such a combination needs a cluster of three stores, in which two evictions decide where the leaders go."""
        return self.weakness == "pinned-leaders" or self.trigger == "eviction"


COMBINATIONS = tuple(Combination(*parts) for parts in product(WEAKNESSES, TRIGGERS, AUTOMATIONS))


@cache
def overload_kind(combination: Combination) -> EventBuilder:
    return event_kind(combination.name)(lambda slot: _build_event(slot, combination))


def _draw_bad_settings(
    slot: Slot, weakness: str, applications: MainApplications, others: list[str]
) -> dict[str, JobValue]:
    """Return the weakness as the settings of a scheduled job."""
    users, batch, export = applications.names.values()
    match weakness:
        case "eager-retries":
            return {
                f"{users}.{RETRIES}": slot.chance.randint(5, 7),
                f"{users}.{TIMEOUT_MS}": slot.chance.randrange(500, 700, 50),
            }
        case "unthrottled-scan":
            return {f"{export}.{RATE_LIMIT}": 0}
        case "small-pool":
            return {f"{jobs.STORES}.{THREADS}": 1}
        case "no-headroom":
            planned = applications.batch
            return {f"{batch}.{RATE_LIMIT}": rate_for(GREEDY_BATCH_LOAD, planned.demand.rows, len(planned.regions))}
    return {jobs.EVICT: ",".join(others)}


def _add_automation(crontabs: Crontabs, automation: str, bad: Mapping[str, JobValue]) -> dict[str, list[str]]:
    """Return the settings that an operator may have to correct, by job. The jobs are added in the order of running."""
    if automation in ("manager", "two-managers"):
        return {crontabs.add_manager(bad): list(bad) for _ in range(1 + (automation == "two-managers"))}
    script = crontabs.add_script(bad)
    if automation == "script":
        return {script: list(bad)}
    guard = {f"{script}.{ENABLED}": True}
    manager = crontabs.add_manager(guard)
    crontabs.jobs.reverse()
    return {script: list(bad), manager: list(guard)}


def _plan_trigger(trigger: str, names: Mapping[str, str], others: list[str]) -> LoadTrigger:
    return {
        "surge": LoadTrigger(names["users"], SURGE_FACTOR, SURGE_S),
        "peak": LoadTrigger(names["users"], PEAK_FACTOR),
        "export": LoadTrigger(names["export"]),
        "eviction": LoadTrigger(evicts=tuple(others)),
    }[trigger]


def _allow_repairs(slot: Slot, plan: JobPlan, correctable: Mapping[str, list[str]]) -> AllowedChanges:
    """The outcome decides whether a repair is sound, so every lever against an overload may be used."""
    stores = list(slot.cluster.zones) if slot.is_episode else [slot.store]
    applications = [one.file.name for one in plan.applications]
    may_stay = (
        *(keys.JOB_SETTING.of(job, setting) for job, settings in correctable.items() for setting in settings),
        *(keys.JOB_SETTING.of(name, setting) for name in applications for setting in jobs.LIMITS),
        *setting_keys("tikv*", "readpool.unified.max-*"),
    )
    short_queue = f"{keys.MEMBER_CONFIG.of('tikv*', QUEUE_LIMIT)}=2"  # far from the default, but sound
    scope = "move-leader", short_queue, *(keys.JOB_SETTING.of(name, ENABLED) for name in applications)
    return AllowedChanges(tuple(f"stop {store}" for store in stores), may_stay=may_stay, scope=scope)


def _build_event(slot: Slot, combination: Combination) -> ShiftEvent:
    chance, store = slot.chance, slot.store
    others = [one for one in slot.cluster.zones if one != store]
    scanned = (store, chance.choice(others)) if combination.moves_leaders else (store,)
    drawn = draw_main_applications(chance, scanned, slot.at)
    has_forecast = slot.is_episode and not combination.moves_leaders
    forecast = draw_forecast(slot, chance.choice(others), drawn.users.file.name) if has_forecast else None
    applications = (drawn.users, drawn.batch, *[drawn.export] * (combination.trigger == "export"))
    applications += (forecast.application,) if forecast else ()
    bad = _draw_bad_settings(slot, combination.weakness, drawn, others)
    if combination.weakness == "unthrottled-scan" and drawn.export not in applications:
        bad = {}  # the scan never runs
    crontabs = Crontabs(chance, (*PD_MEMBERS, *slot.cluster.zones), slot.at - PREPARE_S)
    correctable = _add_automation(crontabs, combination.automation, bad)
    culprits = " and ".join(f"`{name}`" for name in correctable)
    crontabs.add_harmless_jobs()
    correctable |= {name: [*correctable.get(name, ()), ENABLED] for name in crontabs.temporary}
    due_s = slot.at + max(slot.respond_s, OVERLOAD_RESPOND_S)
    settings = {**HARMLESS_SETTINGS, THREADS: CORES, QUEUE_LIMIT: chance.randint(20, 30)}
    trigger = _plan_trigger(combination.trigger, drawn.names, others)
    announced = forecast.trigger if forecast else None
    plan = JobPlan(
        applications,
        tuple(crontabs.jobs),
        trigger,
        announced,
        settings,
        slot.at,
        due_s,
        due_s + TEST_S + LAG_S,
    )
    served = {keys.SERVED.of(one.file.name): "not no" for one in applications}
    needed = (one.file.name for one in plan.scheduled if one.file.name not in crontabs.temporary)
    enabled = {keys.JOB_SETTING.of(name, ENABLED): "true" for name in needed}
    words = {**drawn.names, "store": store, "others": " and ".join(others)}
    open_s = due_s + TEST_S - slot.at
    criteria = EventCriteria(
        title=f"{WEAKNESSES[combination.weakness].format(**words)}, and a store is overloaded",
        starts_s=slot.at,
        due_s=due_s,
        goal=served,
        requirements=(
            Requirement(
                "The applications were not served when the trigger came back.",
                served,
                due_s,
                due_s + TEST_S,
                TEST_TOLERANCE_S,
            ),
            Requirement("A job that is needed was disabled.", enabled, due_s, due_s + TEST_S),
        ),
        allowed=_allow_repairs(slot, plan, correctable),
        allowance_s=slot.allowance_s(open_s, all_bad_s=open_s)
        if slot.is_episode
        else slot.allowance_s(open_s, store_bad_s=open_s),
        explanation=f"`clients` and `tikv_thread_cpu_seconds_total` show the overload. Correct {', '.join(bad)}. That "
        f"lasts only if {culprits} can no longer put it back; `host` with show=cron lists each host's jobs."
        + (f" {forecast.explanation}" if forecast else ""),
        recurs=True,
        members=(*PD_MEMBERS, *slot.cluster.zones) if slot.is_episode else (),  # no diagnosis is wrong
    )
    claims = (
        Claim(store, slot.at - 60, due_s + TEST_S),
        *(Claim(resource, due_s - 30, due_s + TEST_S) for resource in (DOWN, IMPAIRED, CLIENT_LINKS)),
    )
    message = ShiftMessage(slot.at + 10, TRIGGERS[combination.trigger].format(**words))
    phases, messages = (forecast.phases, (message, forecast.message)) if forecast else ((), (message,))
    return ShiftEvent(criteria, claims, phases, messages, jobs=plan)
