"""Generates docs/reference/state-keys.md from the table of state keys."""

from __future__ import annotations

from drillyard.model.state.entry import KeyKind, When
from drillyard.model.state.lookup import ENTRIES

INTRODUCTION = """\
# State keys

During a trial, Drillyard records the state of the cluster as keys and values, such as `member.tikv0` = `running`. A
drill file uses these keys in its [conditions](drill-files.md#conditions), and to say which settings may change.

Upper-case words are placeholders, and `NAME` is a member's name. A placeholder at the end of a key can contain dots, as
in `config-file.tikv0.log.level`. A key that does not exist has the value `absent`.
"""

SCHEDULES = {
    When.EVERY_POLL: ("Always", "Every 1.5 s"),
    When.IF_USED: ("If used", "Every 1.5 s, but only if the drill refers to the key"),
    When.FULL_READ: (
        "On change",
        "At the start and end of a trial, and after the operator changes a setting. If a condition uses the key, also "
        "every 4.5 s",
    ),
    When.FROM_TAPE: ("Derived", "Never. The value follows from the other events on the tape"),
}

SECTIONS = {
    KeyKind.SETTING: """\
## Settings

At the end of a trial, any setting that has changed counts as a change that the operator left in place. PD's log level
and the settings under `/stores/limit/scene` are not tracked.
""",
    KeyKind.FACT: """\
## Facts

Facts change on their own, so they never count as a change that was left in place.
""",
}


def text() -> str:
    lines = [INTRODUCTION, "| Read | When the key is read from the cluster |", "| --- | --- |"]
    lines += [f"| {label} | {meaning} |" for label, meaning in SCHEDULES.values()]
    for kind, introduction in SECTIONS.items():
        lines += ["", introduction, "| Key | Meaning | Value | Read |", "| --- | --- | --- | --- |"]
        lines += [
            f"| `{entry.pattern}` | {entry.about} | {entry.values} | {SCHEDULES[entry.when][0]} |"
            for entry in ENTRIES
            if entry.kind is kind
        ]
    return "\n".join(lines) + "\n"
