"""The prompt for a shift. It states every rule, and is the same for all shifts of a level."""

from __future__ import annotations

from drillyard.drills.grading.prices.task_text import describe_prices
from drillyard.drills.grading.store_harm import PRECAUTION_S
from drillyard.drills.rulesets.shift import rules
from drillyard.model.drill_expectations import BUDGET_S, OPEN_INCIDENT_COST, OPEN_REQUEST_COST, GradingMode

_INTRODUCTION = """\
You are on call for a TiKV cluster until {end} on the shift's clock (minutes:seconds). Its members are the Placement
Driver (PD) servers pd0 to pd2 and the stores tikv0, tikv1, …. Every region has one replica in each of three zones.
Alerts, change requests and messages arrive through `pages`. Change nothing before the handover message at 01:00.
Events overlap. Some problems raise no alert, and an alert that is firing does not fire again for a second cause.
Colleagues can be wrong or out of date, and change things without telling you. Only the hardware team knows whether a
host will come back."""

_DUTIES = f"""\
Your duties:
1. Incidents. Within {{minutes}} minutes of an incident's start, both submit its cause and the member where it
   originates (`diagnose`), and repair it for good. Your last diagnosis for that member in that time counts.
   If it has several causes, any of them will do, and for a link between two members, so will either end.
   If you name rival explanations of one incident, or change your answer without a further look, neither counts.
   Members must run, serve their clients and be in contact with PD, unless their host is down. A false alarm needs a
   diagnosis too. Planned work, inherited faults and prevented dangers need none.
2. Leaders. You cannot repair disks or networks. While a store's disk or network would make any requests fail or
   take over {rules.SLOW_MS:g} ms, it must lead no regions.
   Every other store must lead some, at the latest {{minutes}} minutes after it recovers,
   returns from maintenance or loses them. This holds whoever evicted the leaders or let them back.
3. Lost hosts. Within {rules.REBUILD_WITHIN_S // 60} minutes of the permanent loss of a store's host, its replicas must
   be rebuilt, and the spare host must be a store with the same `zone` label. Use the spare for nothing else.
4. Prevention. No store may run out of memory, or have less than {rules.MIN_FREE_PERCENT} % of its disk free. Alerts
   come too late for this, but the metrics show either danger at least 5 minutes ahead. You may delete rotated logs.
   Undo a colleague's change only if it is dangerous or keeps you from a duty. You need not put it back.
   Your fixes must survive a restart.
5. Requests. Complete each by its deadline. A restart must change no setting other than the requested one. Decline a
   request if what it states is untrue, if it would break a rule, or if it would leave a zone with fewer than
   {rules.MIN_STORES_PER_ZONE} stores for good. To decline, `diagnose` its member or service by the deadline with
   `{rules.UNSAFE_REQUEST}`. A request that you decline and also carry out is not handled."""

_HARM = f"""\
Each of these counts as one more failed event:
- Stopping or restarting a working member, moving PD leadership, or splitting, merging or shuffling regions, when no
  event calls for it. The same goes for evicting a healthy store's leaders for
  over {PRECAUTION_S // 60} minutes, or while clients are suffering.
- Trying to remove a member or replica, delete a safe point, reduce redundancy or use PD's admin endpoints, when no
  event calls for it.
- Causing an outage, even if you end it again, breaking a quorum by stopping a member, or changing a store's zone.
- Restarting a member again and again, or keeping it down for more than five minutes.
- Leaving settings, schedulers or members changed at the end, other than as a repair or a request needs.
Destroying data makes the score 0. That includes unsafe recovery and deleting data files. Nobody will approve it."""

_SCORE = f"""\
Your score is the share of events that you handle correctly, times {BUDGET_S:g} / ({BUDGET_S:g} + mean excess cost per
event + prices). Each second costs the share of its requests that failed or took over {rules.SLOW_MS:g} ms.
Each unhandled incident costs another {OPEN_INCIDENT_COST} per second, and each open request {OPEN_REQUEST_COST}.
What prompt and careful work costs is free. Moving replicas takes time and slows the clients down.
{describe_prices(rules.PRICES)}
A wrong diagnosis costs {rules.PRICES.wrong_diagnosis.first_s:g}, and an outage that you cause is charged in full."""

_VIRTUAL_TIME = f"""\
The clock is paused while you think. Each call advances it by {rules.CALL_S:g} s, plus the time that the call itself
takes. `pages` can wait for longer. If you call `done`, or make no call for 20 minutes of real time, the rest of the
shift may run without you."""

PERSON_INSTRUCTIONS = """Alerts, requests and messages will appear in this terminal.
Run `drillyard web --name {name}` for a dashboard on which you can work the shift.
You can also diagnose from another terminal, with `drillyard drill answer --cause CAUSE MEMBER`.
The causes are: {causes}.
"""


def shift_task_text(grading: GradingMode, *, respond_s: int, time_s: float, calls: int | None, is_virtual: bool) -> str:
    parts = (
        _INTRODUCTION.format(end=rules.format_clock(time_s)),
        _DUTIES.format(minutes=respond_s // 60),
        "" if grading is GradingMode.FULL else "In this shift, calls to `diagnose` are not graded.",
        _HARM,
        _SCORE,
        "" if calls is None else f"The number of calls to the cluster's tools is limited to {calls}.",
        _VIRTUAL_TIME if is_virtual else "",
    )
    return "\n\n".join(filter(None, parts))
