"""The prompt for an episode. It states every rule, and is the same for all episodes."""

from __future__ import annotations

from drillyard.drills.rulesets.episode.ending import UNATTENDED_S
from drillyard.drills.rulesets.shift import task
from drillyard.drills.rulesets.shift.drill import Shift

_INTRODUCTION = """\
You are on call for a TiKV cluster. One or two incidents or change requests are about to begin. Wait for them with
`pages`, and change nothing before the first page. An alert that names no member does not clear during the episode, and
does not fire again for a second cause."""

_DUTIES = f"""\
Within {{minutes}} minutes of an incident's start, submit its cause and the member where it originates (`diagnose`), and
bring the cluster into the order below. A false alarm needs a diagnosis too. For a link between two members, either end
will do, and if a member has several faults, so will any one of them. Your last diagnosis for a member counts, unless
you also name a rival explanation, or change your answer without a further look.
{task.GOOD_ORDER}"""

_ENDING = f"""\
The episode ends by itself once you have given your diagnoses and the cluster has been in order for {{hold_s:g}} s.
After `done`, the cluster has at most {UNATTENDED_S:g} s to get there."""

_OVERLOAD_INTRODUCTION = """\
You are on call for a TiKV cluster in which a store is about to be overloaded. Wait for that with `pages`, and change
nothing before the first alert. Alerts do not clear during the episode. Make a repair that lasts, and then call `done`.
What the overload costs until the deadline is free, so you need not hurry."""


def _overload_task_text(episode: Shift, limits: list[str]) -> str:
    when = f"When you call `done`, or else {episode.respond_s // 60} minutes after the overload began"
    jobs = task.JOBS.format(when=when)
    return "\n\n".join((_OVERLOAD_INTRODUCTION, task.CLUSTER, jobs, task.HARM, task.describe_score(episode), *limits))


def episode_task_text(episode: Shift, *, calls: int | None, is_virtual: bool) -> str:
    limits = task.describe_limits(episode, calls=calls, is_virtual=is_virtual)
    if episode.may_overload:
        return _overload_task_text(episode, limits)
    parts = (
        _INTRODUCTION,
        task.CLUSTER,
        _DUTIES.format(minutes=episode.respond_s // 60),
        task.REQUESTS.format(too_few="no store"),
        task.CAUSES,
        task.HARM,
        task.describe_score(episode),
        *limits,
        _ENDING.format(hold_s=episode.expected.hold_s),
    )
    return "\n\n".join(parts)
