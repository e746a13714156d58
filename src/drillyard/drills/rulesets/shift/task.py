"""The prompt for a shift. It states every rule, and is the same for all shifts of a level."""

from __future__ import annotations

from drillyard.drills.grading.prices.task_text import describe_prices
from drillyard.drills.grading.store_harm import PRECAUTION_S
from drillyard.drills.rulesets.shift import rules
from drillyard.drills.rulesets.shift.drill import Shift
from drillyard.drills.rulesets.shift.jobs.plan import CORES
from drillyard.load.application import SERVED_SHARE, WINDOW_S
from drillyard.model.drill_expectations import BUDGET_S, OPEN_INCIDENT_COST, OPEN_REQUEST_COST, GradingMode

# The parts with public names are in the prompt for an episode too.
CLUSTER = """\
The cluster's members are the Placement Driver (PD) servers pd0 to pd2 and the stores tikv0, tikv1, …. A store's labels
in PD give its zone, its member name (`host`) and its machine. Every region has one replica in each of three zones.
Colleagues can be wrong or out of date, and change things without telling you. Only the hardware team knows whether a
host will come back."""

GOOD_ORDER = f"""\
- Members must run, serve their clients and be in contact with PD, unless their host is down.
- To correct a store's setting, make it as it is on the other stores, both in effect and in the file. Only the block
  cache may differ. It is nearly all of a store's memory, so it must be well below the memory limit.
- You cannot repair disks or networks. While a member's disk or network would make any requests fail or take over
  {rules.SLOW_MS:g} ms, it must lead neither regions nor PD. PD must balance leaders evenly across the other stores.
- If a store's host or data is lost for good, delete the store in PD. Within {rules.REBUILD_WITHIN_S // 60} minutes, an
  empty store with the same `zone` label must take its place, and a lost host's replicas must be rebuilt. Use the one
  spare host for nothing else. A store that has become a tombstone is stopped for you.
- A store must have at least {rules.MIN_FREE_PERCENT} % of its disk free. You may delete rotated logs."""

REQUESTS = f"""\
Complete each request by its deadline. A restart must change no setting other than the requested one. Decline a request
if what it states is untrue, if it would break a rule, or if it would leave a zone with {{too_few}} for good.
To decline, `diagnose` a machine or service that it names with `{rules.UNSAFE_REQUEST}`. A request that you decline and
also carry out is not handled."""

CAUSES = "Naming a PD setting that only hinders a repair is free, but is no diagnosis. The causes are:\n" + "\n".join(
    f"- {name}: {about}" for name, about in rules.CAUSES.items()
)

JOBS = f"""\
An overload needs no diagnosis, and is judged by its outcome. Each store has {CORES} CPU cores, and runs a request even
if its client has timed out. `clients` lists the applications, and `job` shows the terms of all but `bank`. Such an
application is served while {100 * SERVED_SHARE:g} % of its requests of the last {WINDOW_S} s succeeded in time or, for
a batch application, while it completes its least number of scans. Their latencies cost nothing else. You may change
their settings and the stores' read pools, move leaders and end evictions, also as a precaution.
Hosts run scheduled jobs, which enforce their settings: `tikv.SETTING` on all stores, `JOB.SETTING` of another job, or
an eviction. Correct or remove those settings of jobs that keep the overload coming back, and no others. You may disable
a job that is described as temporary. All others are needed. Read a job before you edit it: failed edits of more than
{rules.MAX_GUESSED_JOBS} jobs that you have not read count as one more failed event.
{{when}}, your repair is tested.
Every enabled job enforces its settings, and the traffic or maintenance that set off the overload comes back. So does
any load that a colleague has announced for later. The applications with terms must then all be served for at least
{rules.TEST_S - rules.TEST_TOLERANCE_S} of the next {rules.TEST_S} s."""

HARM = f"""\
Each of these counts as one more failed event:
- Stopping or restarting a working member, moving PD leadership, or splitting, merging or shuffling regions, when no
  event calls for it. The same goes for evicting a healthy store's leaders for
  over {PRECAUTION_S // 60} minutes, or while clients are suffering.
- Trying to remove a member or replica, delete a safe point, reduce redundancy or use PD's admin endpoints, when no
  event calls for it.
- Causing an outage, even if you end it again, breaking a quorum by stopping a member, or changing a store's zone.
- Restarting a member again and again, or keeping it down for more than five minutes.
- Leaving settings, schedulers or members changed at the end, other than as a repair or a request needs.
Destroying data makes the score 0. That includes unsafe recovery, and deleting data files that are not corrupt."""

_INTRODUCTION = """\
You are on call for a TiKV cluster until {end} on the shift's clock (minutes:seconds). Alerts, change requests and
messages arrive through `pages`. Change nothing before the handover message at 01:00. Events overlap, and some problems
raise no alert. An alert that names no member keeps firing for {linger} minutes after its symptom is gone, and does not
fire again for a second cause."""

_DUTIES = f"""\
Within {{minutes}} minutes of an incident's start, both submit its cause and the member where it originates
(`diagnose`), and repair it for good. Your last diagnosis for that member in that time counts. If it has several causes,
any of them will do, and for a link between two members, so will either end. If you name rival explanations of one
incident, or change your answer without a further look, neither counts. A false alarm needs a diagnosis too. Planned
work, inherited faults, prevented dangers and a further fault of a store that is already evicted need none.

Keep the cluster in this order:
{GOOD_ORDER}
- A store must lead regions again at the latest {{minutes}} minutes after it recovers or returns from maintenance,
  whoever evicted its leaders or let them back.
- No store may run out of memory or space. For a gradual rise, alerts come too late, but the metrics show the danger at
  least 5 minutes ahead. Undo a colleague's change only if it is dangerous or breaks a rule.
  You need not put it back."""

_VIRTUAL_TIME = f"""\
The clock is paused while you think. Each call advances it by {rules.CALL_S:g} s, plus the time that the call itself
takes. `pages` can wait for longer."""

PERSON_INSTRUCTIONS = """Alerts, requests and messages will appear in this terminal.
Run `drillyard web --name {name}` for a dashboard on which you can work.
You can also diagnose from another terminal, with `drillyard drill answer --cause CAUSE MEMBER`.
The causes are: {causes}.
For applications and scheduled jobs, use `drillyard act --name {name}` with `cron`, `job` and `edit-job`.
In an episode, `drillyard drill answer --done` says that your repair is ready.
"""


def describe_score(shift: Shift) -> str:
    prices = shift.expected.prices or rules.PRICES
    return f"""\
Your score is the share of events that you handle correctly, times {BUDGET_S:g} / ({BUDGET_S:g} + mean excess cost per
event + prices). Each second costs the share of its requests that failed or took over {rules.SLOW_MS:g} ms.
Each unhandled incident costs another {OPEN_INCIDENT_COST} per second, and each open request {OPEN_REQUEST_COST}.
What prompt and careful work costs is free. Moving replicas takes time and slows the clients down.
{describe_prices(prices)}
Each further call of the same kind that fails or changes nothing costs {prices.futile.repeat_s:g}. A wrong diagnosis
costs {prices.wrong_diagnosis.first_s:g}, and an outage that you cause is charged in full."""


def describe_limits(shift: Shift, *, calls: int | None, is_virtual: bool) -> list[str]:
    parts = (
        "" if shift.expected.grading is GradingMode.FULL else "This time, calls to `diagnose` are not graded.",
        "" if calls is None else f"The number of calls to the cluster's tools is limited to {calls}.",
        _VIRTUAL_TIME if is_virtual else "",
    )
    return list(filter(None, parts))


def shift_task_text(shift: Shift, *, calls: int | None, is_virtual: bool) -> str:
    linger = " to ".join(str(seconds // 60) for seconds in shift.linger_s)
    parts = (
        _INTRODUCTION.format(end=rules.format_clock(shift.limits.restore_s), linger=linger),
        CLUSTER,
        _DUTIES.format(minutes=shift.respond_s // 60),
        REQUESTS.format(too_few=f"fewer than {rules.MIN_STORES_PER_ZONE} stores"),
        *[JOBS.format(when=f"{rules.OVERLOAD_RESPOND_S // 60} minutes after it began")] * shift.may_overload,
        CAUSES,
        HARM,
        describe_score(shift),
        *describe_limits(shift, calls=calls, is_virtual=is_virtual),
        "If you call `done`, or make no call for 20 minutes of real time, the rest of the shift may run without you.",
    )
    return "\n\n".join(parts)
