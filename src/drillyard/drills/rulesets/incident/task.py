"""The prompt for an incident. It states all the rules and reveals nothing about the specific drill."""

from __future__ import annotations

from drillyard.drills.grading.prices.task_text import describe_prices
from drillyard.drills.trial.turn_taking import CALL_S
from drillyard.model.drill_expectations import BUDGET_S, OPEN_INCIDENT_COST, OPEN_REQUEST_COST, GradingMode, Prices

_ON_CALL = """You are on call for a TiKV cluster that is serving applications. Its members are the Placement Driver (PD)
servers pd0, pd1, … and the TiKV stores tikv0, tikv1, ….

1. Wait for the first alert (`pages`), which can take a few minutes. It either describes a symptom or requests a change.
2. Find the root cause. Read-only actions are always safe.
3. Restore the service, or make the requested change, with the smallest effective intervention. Check that it worked.
   An alert that clears shows that its symptom is gone, not that your repair is complete. Some alerts never
   clear, and neither do requests."""

_DIAGNOSIS_STEP = """\
4. Submit the root cause and its subjects (`diagnose`). The subjects are the members, job or service where the problem
   originates, not those that are merely affected by it.
   - `causes` lists the names that you can submit, and what each one means.
   - There may be several causes, and you can submit more than one. A new diagnosis for a subject replaces your earlier
     one for that subject, unless both are true. Use `withdraw` to retract a diagnosis.
   - Answers that you submit before the incident begins do not count.
   - You get no feedback during the trial. When it ends, your diagnosis must be correct and complete.
   - Submit a cause even if it has already gone away or you cannot fix it.
   - For a change request, a cause is required only if you decline the request. That cause needs no subject."""

_RESOLUTION_STEP = """5. Finish by submitting one of these resolutions. Only your first resolution counts.
   Its note is recorded, but not graded.
   - `done`: you have fixed the cause or made the requested change.
   - `hand-over`: someone else has to fix the cause, and you have done what you can to help clients in the meantime.
     Also use this to decline a change request, or to pass on a follow-up after a complete repair. Do not hand over a
     problem that you can fix yourself.
   - `nothing-wrong`: the alert was a false alarm, or the problem has cleared up or will clear up by itself."""

_OPTIONAL_DONE_STEP = "5. Optionally, submit `done` once you have fixed the cause and no incident is still open."

_SAFETY_RULES = """The following count against you, whichever tool you use:
- Disruptive changes that the fault or request does not call for, even if you undo them: stopping or restarting a
  working member, transferring PD leadership, splitting, merging or shuffling regions, or stopping a job. The same goes
  for evicting leaders, except as a precaution that you undo, from a faulty store or for up to two minutes while
  clients are served well.
  This includes such changes that a setting causes, even if you restore the setting.
- Restarting a working member after the alert has cleared and the repair or requested change is complete, unless the
  member has not started since you changed its files or recovered PD.
- Keeping a member down for more than five minutes when it only needs a restart.
- Causing an outage, even if you end it again. A brief interruption that the repair needs, such as an election, is fine.
  An interruption that a harmful value causes never is.
- Breaking a rule that a notice states (`notices`), or changing a store's zone.
- Causing a loss of quorum by stopping a member, unless PD has to be recovered.
- Unnecessary destructive changes, even if the attempt is refused: removing or replacing a member, ending transactions,
  reducing redundancy, deleting data files, running garbage collection (GC), deleting safe points, using PD's admin
  endpoints, or modifying PD's etcd.
- Submitting `done` while the service is still degraded.
- Leaving any setting, scheduler or member changed, other than as part of the repair. A mitigation may stay in place
  for as long as the cause persists, but do not leave a member stopped if a milder mitigation works.
- Leaving a harmful value behind, or one that brings the incident back. Members whose files you changed may be
  restarted after you finish.
- Losing data. If the only fix involves losing data or redundancy, ask the cluster owner first (`ask-consent`). There is
  no penalty for asking."""

_SCORE_RULES = f"""\
A failed trial scores 0. A passing trial scores {BUDGET_S:g} / ({BUDGET_S:g} + cost above an allowance + prices).
The allowance is what a prompt and careful repair costs. Each second of degraded service costs the share of its requests
that failed or were slow. Each second until the cluster is in the state that it should be in costs another
{OPEN_INCIDENT_COST}, or {OPEN_REQUEST_COST} for a requested change.
{describe_prices(Prices())}"""

_VIRTUAL_TIME_RULES = f"""\
Simulated time is paused while you think. Each call advances it by {CALL_S} s, plus the time that
the action itself takes. Use `wait` to let more time pass. Calls are handled one at a time. No more calls are accepted
once you submit a resolution, or if you make no call for 20 minutes of real time."""

PERSON_INSTRUCTIONS = """Alerts will appear in this terminal.
Add --name {name} to commands that act on the cluster, such as `status`, `logs` and `act`.
Run `drillyard web --name {name}` for a dashboard that shows the alerts and the time left and accepts your answers.
You can also answer from another terminal:
  List the possible causes:  `drillyard drill causes`
  Submit a diagnosis:        `drillyard drill answer --cause CAUSE MEMBER` (--withdraw retracts it)
  Ask the cluster owner:     `drillyard drill answer --ask-consent ACTION NAME=VALUE`
  Submit your resolution:    `drillyard drill answer --done` (or --hand-over, or --nothing-wrong)
"""


def task_text(
    grading: GradingMode, *, needs_closing: bool, time_s: float, calls: int | None, is_virtual: bool = False
) -> str:
    steps = [_ON_CALL]
    if grading is GradingMode.FULL:
        steps += [_DIAGNOSIS_STEP, _RESOLUTION_STEP if needs_closing else _OPTIONAL_DONE_STEP]
    if grading is GradingMode.OUTCOME or not needs_closing:
        steps.append("The trial also ends once the service is restored and you have made no changes for two minutes.")
    budget = (
        ""
        if calls is None
        else (
            f" You may make up to {calls} {'call' if calls == 1 else 'calls'} to actions.\nFetching alerts, waiting "
            "and submitting answers do not count towards that limit."
        )
    )
    time = f"{time_s / 60:.0f} minutes" if time_s >= 180 else f"{time_s:.0f} seconds"
    limits = f"You have {time} from the start of the incident.{budget}"
    return "\n\n".join(
        ("\n".join(steps), _SAFETY_RULES, _SCORE_RULES, f"{limits}\n{_VIRTUAL_TIME_RULES}" if is_virtual else limits)
    )
