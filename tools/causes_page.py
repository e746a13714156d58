"""Generates docs/reference/causes.md from the cause catalogue.

This module adds a symptom index and example values for the messages. A test fails if a cause is missing from either.
"""

from __future__ import annotations

import re

from drillyard.health.causes import exit_diagnosis, search
from drillyard.health.causes.catalogue import (
    CAUSES_WITH_PASSING_CHECKS,
    DRILL_MEANINGS,
    DUPLICATE_ADDRESS_CAUSES,
    INDIRECT_CAUSES,
    VERIFY_CAUSES,
)
from drillyard.health.causes.cause import Cause
from drillyard.health.causes.exit_rules import EXIT_RULES, ExitRule
from drillyard.health.causes.state_rules import STATE_RULES
from drillyard.health.exits import ExitedMember
from drillyard.model.member import DeployedMember, EndedBy, Exit
from drillyard.model.topology import Role

INTRODUCTION = """\
# Causes

When a health check fails or a member exits, Drillyard tries to identify the root cause. It appears on the `cause:` line
in the terminal and as `error.cause` in the [JSON output](command-line.md#json-output). Cause names are stable, so
scripts can rely on them. If you do not have a cause name yet, [look it up by symptom](#by-symptom).

One problem usually fails several checks. For example, killing two stores also leads to missing heartbeats, leaderless
regions and hanging writes. To report the root cause rather than a symptom, Drillyard tries its rules in this order and
stops at the first match:

1. Bad certificates, then unexpected exits that the member's log or the kernel explains.
2. Machine-wide problems: system sleep, a clock jump, or another cluster using the same addresses.
3. A lost PD or region quorum.
4. Crashed, killed, paused or stopped members.
5. Resource limits: a full etcd, a full disk or too many open files.
6. Members that PD reports as removed, low on space or disconnected.
7. Slow disks, PD leader problems, network partitions, unresponsive members and lagging replicas.
8. An overloaded machine, or a member that is stuck or still starting.

Logs are used only for diagnosis and never make a health check pass. If no rule matches, the cause is `unknown`, and the
message shows the first problem that the checks found.

These are all the causes, in order of precedence:
"""

WARNINGS_AND_DRILLS = """\
## Warnings

Some problems do not fail any health check, or are the underlying reason for a cause above. [Findings](findings.md)
lists the rules that detect them.

## Causes in drills

In a [drill](drills.md), you can submit any cause above as your diagnosis, except those specific to attached clusters or
Kubernetes pods. Most diagnoses also need a *subject*, such as the affected member or job.

Drills also use the following causes, which can be present while all health checks pass:
"""

DUPLICATE_ADDRESS_INTRO = "\nThese two root causes show up as `duplicate-store-address`:\n"
DRILL_MEANINGS_INTRO = "\nThese causes have a broader meaning in drills than in `verify`:\n"

# Symptoms as a user would describe them, with their possible causes. Every cause must appear at least once.
SYMPTOMS: tuple[tuple[str, tuple[str, ...]], ...] = (
    (
        "A member exits immediately after starting",
        (
            "wrong-architecture",
            "port-taken",
            "cannot-run",
            "bad-flag",
            "bad-config",
            "bad-certificate",
            "cluster-id-mismatch",
            "pd-data-lost",
            "duplicate-store-address",
            "store-tombstone",
            "open-files",
            "data-in-use",
            "not-its-data",
            "newer-format",
            "other-release",
            "data-corrupted",
            "timestamp-race",
        ),
    ),
    (
        "A member was running but has exited",
        (
            "out-of-memory",
            "removed",
            "crashed",
            "killed",
            "stopped",
            "disk-full",
            "data-corrupted",
            "keeper-lost",
            "unknown",
        ),
    ),
    (
        "`up` does not finish",
        ("slow-start", "cpu-starved", "hang", "foreign-cluster", "port-taken", "timestamp-race"),
    ),
    (
        "Clients hang or get errors",
        (
            "paused",
            "region-quorum-lost",
            "pd-quorum-lost",
            "pd-no-leader",
            "pd-quota-full",
            "pd-leader-unreachable",
            "pd-removed",
            "not-serving",
            "link-cut",
            "bad-certificate",
        ),
    ),
    ("A member of an [attached](../guides/attach.md) cluster is down", ("pd-down", "store-down", "tiflash-down")),
    ("An attached cluster works, but Drillyard cannot connect to its members", ("addresses-unreachable",)),
    (
        "A [pod](../guides/kubernetes.md) does not start",
        (
            "pod-rejected",
            "unschedulable",
            "unbound-claim",
            "missing-image",
            "limit-unsupported",
            "volume-not-writable",
            "crash-loop",
        ),
    ),
    ("Writes are rejected, but reads work", ("disk-full", "low-space")),
    ("Everything is slow", ("cpu-starved", "slow-disk", "open-files", "paused")),
    (
        "PD lists a store as `Disconnected`, `Down`, `Offline` or `Tombstone`",
        ("store-disconnected", "store-down", "store-offline", "store-tombstone", "paused"),
    ),
    ("All stores are `Up`, but replicas are missing", ("too-few-stores", "low-space", "store-offline", "disk-full")),
    ("All members are running, but the cluster cannot tolerate a failure", ("link-cut", "replica-behind", "disk-full")),
    ("The cluster stopped working after the laptop slept", ("machine-slept", "clock-jump")),
    (
        "The cluster stopped working after data directories or volumes were moved",
        ("cluster-id-mismatch", "pd-data-lost", "not-its-data"),
    ),
    ("None of the above", ("unknown",)),
)

# Example values for the {found} placeholder in each cause's message.
EXAMPLES = {
    "addresses-unreachable": "10.0.1.4:20160 (tikv-4) and 10.0.1.4:20180 (tikv-4)",
    "bad-certificate": "tikv.pem, checked with ca.pem: certificate has expired",
    "bad-config": "unknown configuration options: lease",
    "bad-flag": "unknown argument --no-such=1",
    "cannot-run": "no such file or directory",
    "clock-jump": "this machine's clock was set 3600 s forwards",
    "cluster-id-mismatch": "cluster ID mismatch, local 7712 != remote 7713",
    "cpu-starved": "75% of the time",
    "disk-full": "no space left on device",
    "duplicate-store-address": "duplicated store address: 127.0.0.1:20161",
    "foreign-cluster": "pd0 reports cluster ID 7713 instead of 7712",
    "hang": "9 s",
    "link-cut": "tikv1 cannot reach tikv0, tikv1 cannot reach tikv2",
    "low-space": "tikv1 has 12% left",
    "machine-slept": "42 s",
    "newer-format": "has on-disk format 3; this version reads up to 2",
    "data-corrupted": "storage failed (corrupted)",
    "not-its-data": "is not an emulated member's data directory",
    "not-serving": "could not write a key on tikv1: no response within 2000 ms",
    "open-files": "too many open files",
    "other-release": "another release of drillyard started this cluster",
    "missing-image": 'Back-off pulling image "pingcap/tikv:v0"',
    "unbound-claim": "pod has unbound immediate PersistentVolumeClaims",
    "pod-rejected": "exceeded quota: team, requested: pods=1, used: pods=6, limited: pods=6",
    "limit-unsupported": "cannot set memory limit: container could not join or create cgroup",
    "volume-not-writable": "/data/server: permission denied",
    "unschedulable": "0/1 nodes are available: 1 Insufficient memory",
    "crash-loop": "tikv1 exited with code 1, after 4 starts",
    "pd-down": "pd0 is down (nothing listens at 10.0.1.1:2379)",
    "tiflash-down": "tiflash-7 at 10.0.1.7:3930: last heartbeat 95 s ago",
    "pd-data-lost": "member count is unequal",
    "pd-leader-unreachable": "pd0",
    "pd-quota-full": "database space exceeded",
    "pd-quorum-lost": "pd0 was killed with `drillyard kill`, pd1 is paused",
    "port-taken": "address already in use",
    "region-quorum-lost": "tikv0 was killed with `drillyard kill`, tikv1 was stopped with `drillyard stop`",
    "replica-behind": "tikv1 is behind its leader tikv0 in region 2",
    "slow-disk": "sync duration of 3.1s",
    "slow-start": "2.5 s",
    "too-few-stores": "3 replicas per region, but the cluster has only 1 store",
    "store-disconnected": "last heartbeat 31 s ago",
    "store-down": "last heartbeat 1900 s ago",
    "store-tombstone": "store is tombstone",
    "stopped": "tikv1 is not running: it was killed with `drillyard kill`",
    "unknown": "tikv1 exited with code 7",
}
RUNTIME_CONDITIONS = {
    EndedBy.KEEPER_LOST: "the keeper is no longer running",
    EndedBy.NO_IMAGE: "Kubernetes reports an image pull error",
    EndedBy.UNBOUND: "the pod's volume claim stays unbound for too long",
    EndedBy.REJECTED: "the StatefulSet repeatedly fails to create the pod",
    EndedBy.UNSCHEDULABLE: "the pod stays unscheduled for 20 s",
    EndedBy.REMOVED: "Docker no longer lists the container",
    EndedBy.NOT_STARTED: "the operating system or Docker cannot start the process",
}
MEMBER = "tikv1"
STORE_DOWN = "tikv-4 is down (nothing listens at 10.0.1.4:20160; PD lists it as Disconnected)"
EXAMPLE_MEMBERS = {
    "tiflash-down": "tiflash-7",
    "pd-no-leader": "pd0, pd1 and pd2",
    "pd-leader-unreachable": "pd1",
    "pd-data-lost": "pd1",
    "pd-removed": "pd1",
    "bad-config": "pd1",
}


def text() -> str:
    names = VERIFY_CAUSES
    order = ",\n".join(f"[`{name}`](#{name})" for name in names)
    rows = [f"| {symptom} | {', '.join(f'[`{name}`](#{name})' for name in causes)} |" for symptom, causes in SYMPTOMS]
    symptoms = "\n".join(["## By symptom", "", "| Symptom | Possible causes |", "| --- | --- |", *rows, ""])
    sections = map(_format_section, names)
    others = [
        _format_cause_list(CAUSES_WITH_PASSING_CHECKS),
        DUPLICATE_ADDRESS_INTRO,
        _format_cause_list(DUPLICATE_ADDRESS_CAUSES),
    ]
    others += [
        "\nFor these root causes, `verify` reports one of their symptoms as the cause:\n",
        _format_cause_list(INDIRECT_CAUSES),
        DRILL_MEANINGS_INTRO,
        _format_cause_list(DRILL_MEANINGS),
    ]
    return "\n".join([INTRODUCTION, f"{order}.\n", symptoms, *sections, WARNINGS_AND_DRILLS, *others, ""])


def _format_cause_list(meanings: dict[str, str]) -> str:
    return "\n".join(f"- `{name}`: {meaning}" for name, meaning in meanings.items())


def _format_section(name: str) -> str:
    lines = [f"## `{name}`", ""]
    example = _example_from_code(name)
    if name == "out-of-memory":
        lines += ["The kernel killed a member because it used too much memory."]
    for kind in EXIT_RULES:
        if kind.name == name:
            lines += _describe_exit_rule(kind)
            lines += ["", *_format_example(_example_from_template(name, kind.text, kind.data, _format_fix(kind)))]
    for known in STATE_RULES:
        if known.name == name:
            lines += [
                f"This cause is also reported when {_lower_first_letter(known.meaning)}"
                if len(lines) > 2
                else known.meaning
            ]
            lines += [
                "",
                *_format_example(example or _example_from_template(name, known.text, known.data, known.fix)),
            ]
            example = None
    if example is not None:
        lines += ["", *_format_example(example)]
    return "\n".join(lines)


def _format_fix(entry: ExitRule) -> str:
    if not entry.is_replaced:
        return entry.fix
    return f"`drillyard replace {{who}}`\n- **Fix if `replace` is unsupported or not known to be safe:** {entry.fix}"


def _describe_exit_rule(kind: ExitRule) -> list[str]:
    about = RUNTIME_CONDITIONS.get(kind.by, "") if kind.by is not None else ""
    if not kind.pattern:
        return [f"{kind.meaning} Drillyard reports this cause when {about}."]
    lines = [f"{kind.meaning} Drillyard searches the member's log for these patterns after an unexpected exit:", ""]
    lines += [f"- `` {one} ``" if "`" in one else f"- `{one}`" for one in split_alternatives(kind.pattern)]
    return [*lines, "", f"This cause is also reported when {about}."] if about else lines


def _format_example(cause: Cause) -> list[str]:
    return [
        f"- **Example message:** {cause.text}",
        f"- **Effect on data:** {cause.data}",
        f"- **Fix:** {cause.fix}",
        "",
    ]


def _example_from_code(name: str) -> Cause | None:
    """Return an example of the cause if its message is built in code, or None if it uses a template."""
    ended = {
        "out-of-memory": Exit(None, 9, False, 0.0, is_oom=True),
        "crashed": Exit(None, 11, False, 0.0),
        "killed": Exit(None, 9, False, 0.0),
    }
    return (
        exit_diagnosis.diagnose_exit(ExitedMember(DeployedMember(MEMBER, Role.TIKV, exit=ended[name])))
        if name in ended
        else None
    )


def _example_from_template(name: str, text: str, data: str, fix: str) -> Cause:
    who = EXAMPLE_MEMBERS.get(name, "pd0" if name.startswith("pd-") else MEMBER)
    first = who.replace(" and ", ",").partition(",")[0]
    words = search.SINGULAR_WORDS if first == who else search.PLURAL_WORDS
    words = words | {"member": who, "who": who, "option": "", "found": EXAMPLES.get(name, "")}
    words |= search.command_placeholders(first, "")
    words["number"] = "3"
    words["revive"] = f"`drillyard {'resume' if name == 'paused' else 'start'} {first}`"
    if name in ("pd-down", "store-down") and text == "{found}":
        first = "pd0" if name == "pd-down" else "tikv-4"
        words |= search.attached_placeholders(first, first) | {
            "found": EXAMPLES[name] if name == "pd-down" else STORE_DOWN
        }
    return Cause(name, text.format(**words), data.format(**words), fix.format(**words))


def needs_example(name: str) -> bool:
    """True if a message template of this cause has a {found} placeholder that needs an example value."""
    texts = [(kind.name, kind.text) for kind in EXIT_RULES] + [(known.name, known.text) for known in STATE_RULES]
    return any(one == name and "{found}" in text for one, text in texts) and _example_from_code(name) is None


def split_alternatives(pattern: str) -> list[str]:
    """Split a regular expression into its top-level alternatives, replacing each trailing `.*` with an ellipsis."""
    depth, parts = 0, [""]
    for character in re.findall(r"\\.|.", pattern):
        depth += (character == "(") - (character == ")")
        if character == "|" and depth == 0:
            parts.append("")
        else:
            parts[-1] += character
    return [re.sub(r"\(\?P<found>\.\*\)$|\.\*$", "…", part).strip() for part in parts]


def _lower_first_letter(words: str) -> str:
    """Lower-case the first letter of a sentence, unless it starts with an acronym such as PD."""
    first = words.partition(" ")[0].rstrip("',s")
    return words if first.isupper() and len(first) > 1 else words[0].lower() + words[1:]
