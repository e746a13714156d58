"""docs/causes.md: every cause that can be named, from the catalogue itself.

What the catalogue cannot say is here: by which symptom somebody looks for a cause, and an example of what it finds. A
cause without them fails a test.
"""

from __future__ import annotations

import re

from drillyard.health.causes import exit_diagnosis, search, warning_rules
from drillyard.health.causes.catalogue import OF_DUPLICATE_ADDRESS, OF_THE_SETUP, OF_VERIFY, WIDER, WITH_OPEN_GATES
from drillyard.health.causes.cause import Cause
from drillyard.health.causes.exit_rules import END_RULES, EndRule
from drillyard.health.causes.state_rules import STATE_RULES, StateRule
from drillyard.health.exits import EndedMember
from drillyard.model.member import DeployedMember, EndedBy, Exit
from drillyard.model.topology import Role
from drillyard.operations import survey

INTRODUCTION = """\
# Causes

When a gate is closed or a member ends, Drillyard names the cause where it is known: `error.cause` of the
[JSON document](json.md), the line `cause:` on a terminal. The name is stable; the sentence behind it tells the details.

**Root before symptom.** One trouble closes many gates: two stores that were killed are also two stores without
heartbeats, regions without a leader and writes that hang. So the catalogue is in order, and the first entry that
fits is the cause:

1. a bad certificate; then the reason for an unexpected end, from the member's last lines or from the kernel;
2. what happened to the whole machine: it slept, its clock jumped, somebody else answers in this cluster's place;
3. quorums that are lost, of PD or of regions, whoever took them away;
4. members that somebody ended or paused;
5. trouble with members that run: full disks, slow disks, too few files, a PD without a leader;
6. what PD says of stores;
7. cut links, members that do not serve, replicas that are behind;
8. and last a busy machine, and a member that is stuck or still starting.

Log lines support a cause and never make a gate pass. If no cause fits, it is `unknown`, with the first thing that is
missing. In the order of precedence:
"""

OPEN_GATES = f"""\
## Concerns

Some trouble closes no gate, or lies behind the cause of a closed one. Where PD's state or the stores' metrics, locks
and directories decide it, `verify` and `watch` print a line `concern:` with its name and the fix, and
`Cluster.concerns()` returns it:

{", ".join(f"`{name}`" for name in warning_rules.NAMES)}.

- A concern changes no exit code, and is not sent to a webhook, Alertmanager or `--metrics`.
- There are none where only a relay reaches the containers. Locks are searched while all members run, in at most
  {survey.MOST_SEARCHED} regions, and never in an attached cluster.
- `safe-point-held` is `safe-point-dead` or `safe-point-live`: one look cannot tell.
- The other causes below need what only clients, hosts or people know. So does the slow disk of a PD.

## Causes in drills

In a [drill](drills.md), each cause above can be the diagnosis, but those of attached clusters and of pods. So can
these, which need not close a gate:
"""

BEHIND = "\nThese two are behind `duplicate-store-address`:\n"
AS_DIAGNOSIS = "\nThese have a wider meaning as a diagnosis:\n"

# A symptom, as somebody would tell it, and the causes to look at. Every cause is led to by one.
SYMPTOMS: tuple[tuple[str, tuple[str, ...]], ...] = (
    (
        "a member ends as soon as it is started",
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
        "a member that ran is gone",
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
        "`up` does not come to an end",
        ("slow-start", "cpu-starved", "hang", "foreign-cluster", "port-taken", "timestamp-race"),
    ),
    (
        "clients hang or get errors",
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
    ("a member of an [attached](attach.md) cluster is gone", ("pd-down", "store-down", "tiflash-down")),
    ("a [pod](kubernetes.md) does not start", ("unschedulable", "unbound-claim", "missing-image", "crash-loop")),
    ("writes are refused, reads work", ("disk-full", "low-space")),
    ("everything is slow", ("cpu-starved", "slow-disk", "open-files", "paused")),
    (
        "PD calls a store `Disconnected`, `Down`, `Offline` or `Tombstone`",
        ("store-disconnected", "store-down", "store-offline", "store-tombstone", "paused"),
    ),
    ("all stores are `Up`, but replicas are missing", ("too-few-stores", "low-space", "store-offline", "disk-full")),
    ("all members run, but no failure is tolerated", ("link-cut", "replica-behind", "disk-full")),
    ("it worked before the laptop was closed", ("machine-slept", "clock-jump")),
    (
        "it worked before data directories or volumes were moved",
        ("cluster-id-mismatch", "pd-data-lost", "not-its-data"),
    ),
    ("none of these", ("unknown",)),
)

# What fills {found} in a cause's sentence, such as it could be.
EXAMPLES = {
    "bad-certificate": "tikv.pem, checked with ca.pem: certificate has expired",
    "bad-config": "unknown configuration options: lease",
    "bad-flag": "unknown argument --no-such=1",
    "cannot-run": "no such file or directory",
    "clock-jump": "this machine's clock was set 3600 s forwards",
    "cluster-id-mismatch": "cluster ID mismatch, local 7712 != remote 7713",
    "cpu-starved": "75% of the time",
    "disk-full": "no space left on device",
    "duplicate-store-address": "duplicated store address: 127.0.0.1:20161",
    "foreign-cluster": "pd0 answers for a foreign cluster",
    "hang": "9 s",
    "link-cut": "tikv1 does not reach tikv0, tikv1 does not reach tikv2",
    "low-space": "tikv1 has 12% left",
    "machine-slept": "42 s",
    "newer-format": "has on-disk format 3; this version reads up to 2",
    "data-corrupted": "storage failed (corrupted)",
    "not-its-data": "is no data directory of an emulated member",
    "not-serving": "a write at tikv1 got no answer",
    "open-files": "too many open files",
    "other-release": "another release of drillyard started this cluster",
    "missing-image": 'Back-off pulling image "pingcap/tikv:v0"',
    "unbound-claim": "pod has unbound immediate PersistentVolumeClaims",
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
    "too-few-stores": "3 replicas of each region on 1 TiKV",
    "store-disconnected": "last heartbeat 31 s ago",
    "store-down": "last heartbeat 1900 s ago",
    "store-tombstone": "store is tombstone",
    "stopped": "tikv1 is not running: it was killed with `drillyard kill`",
    "unknown": "tikv1 ended with exit code 7",
}
BY = {
    EndedBy.KEEPER_LOST: "the keeper of the deployment's processes was lost",
    EndedBy.NO_IMAGE: "Kubernetes could not get its image",
    EndedBy.UNBOUND: "its claim was without a volume for too long",
    EndedBy.UNSCHEDULABLE: "its pod was without a node for 20 s",
    EndedBy.REMOVED: "its container was removed",
    EndedBy.NOT_STARTED: "the system or Docker could not start it",
}
MEMBER = "tikv1"
STORE_DOWN = "tikv-4 is down (nothing listens at 10.0.1.4:20160; PD lists it as Disconnected)"
OF_PD = {
    "tiflash-down": "tiflash-7",
    "pd-no-leader": "pd0, pd1 and pd2",
    "pd-leader-unreachable": "pd1",
    "pd-data-lost": "pd1",
    "pd-removed": "pd1",
    "bad-config": "pd1",
}


def text() -> str:
    names = OF_VERIFY
    order = ",\n".join(f"[`{name}`](#{name})" for name in names)
    rows = [f"| {told} | {', '.join(f'[`{name}`](#{name})' for name in led)} |" for told, led in SYMPTOMS]
    symptoms = "\n".join(["## By symptom", "", "| what is seen | may be |", "| --- | --- |", *rows, ""])
    sections = map(_section, names)
    others = [_listed(WITH_OPEN_GATES), BEHIND, _listed(OF_DUPLICATE_ADDRESS)]
    others += [
        "\nWith these the closed gate has another cause, which is their symptom:\n",
        _listed(OF_THE_SETUP),
        AS_DIAGNOSIS,
        _listed(WIDER),
    ]
    return "\n".join([INTRODUCTION, f"{order}.\n", symptoms, *sections, OPEN_GATES, *others, ""])


def _listed(meanings: dict[str, str]) -> str:
    return "\n".join(f"- `{name}`: {meaning}" for name, meaning in meanings.items())


def _section(name: str) -> str:
    lines = [f"## `{name}`", ""]
    told = _made_in_code(name)
    if name == "out-of-memory":
        lines += ["Recognised by the kernel's word: a member that ended is marked as out of memory."]
    for kind in END_RULES:
        if kind.name == name:
            lines += _shown_by(kind)
            lines += ["", *_told(_filled(name, kind.text, kind.data, _fix(kind)))]
    for known in STATE_RULES:
        if known.name == name:
            lines += [f"{'Also recognised' if len(lines) > 2 else 'Recognised'} by this: {_lower(known.meaning)}"]
            lines += ["", *_told(told or _filled(name, known.text, known.data, _fix(known)))]
            told = None
    if told is not None:
        lines += ["", *_told(told)]
    return "\n".join(lines)


def _fix(entry: EndRule | StateRule) -> str:
    return f"`drillyard replace {{who}}`; where that is not supported: {entry.fix}" if entry.is_replaced else entry.fix


def _shown_by(kind: EndRule) -> list[str]:
    about = BY.get(kind.by, "") if kind.by is not None else ""
    if not kind.pattern:
        return [f"Recognised by a member that ended because {about}."]
    lines = ["Recognised by a member that ended, though nobody asked for it, with this in its last words:", ""]
    lines += [f"- `{pattern}`" for pattern in alternatives(kind.pattern)]
    return [*lines, "", f"or because {about}."] if about else lines


def _told(cause: Cause) -> list[str]:
    return [f"- **Message:** {cause.text}", f"- **The data:** {cause.data}", f"- **Next:** {cause.fix}", ""]


def _made_in_code(name: str) -> Cause | None:
    """The causes whose words are made in code and not in a table, from such an end."""
    ended = {
        "out-of-memory": Exit(None, 9, False, 0.0, is_oom=True),
        "crashed": Exit(None, 11, False, 0.0),
        "killed": Exit(None, 9, False, 0.0),
    }
    return (
        exit_diagnosis.cause_of(EndedMember(DeployedMember(MEMBER, Role.TIKV, exit=ended[name])))
        if name in ended
        else None
    )


def _filled(name: str, text: str, data: str, fix: str) -> Cause:
    who = OF_PD.get(name, "pd0" if name.startswith("pd-") else MEMBER)
    first = who.replace(" and ", ",").partition(",")[0]
    words = search.ONE if first == who else search.SEVERAL
    words = words | {"member": who, "who": who, "option": "", "found": EXAMPLES.get(name, "")}
    words |= search.commands(first, "")
    words["number"] = "1"
    words["revive"] = f"`drillyard {'resume' if name == 'paused' else 'start'} {first}`"
    if name in ("pd-down", "store-down") and text == "{found}":
        first = "pd0" if name == "pd-down" else "tikv-4"
        words |= search.on_hosts(first, first) | {"found": EXAMPLES[name] if name == "pd-down" else STORE_DOWN}
    return Cause(name, text.format(**words), data.format(**words), fix.format(**words))


def needs_example(name: str) -> bool:
    """Whether a sentence of this cause has a place for what was found."""
    texts = [(kind.name, kind.text) for kind in END_RULES] + [(known.name, known.text) for known in STATE_RULES]
    return any(one == name and "{found}" in text for one, text in texts) and _made_in_code(name) is None


def alternatives(pattern: str) -> list[str]:
    """A pattern's alternatives, as readable as an expression can be: without the tail that only says "and the rest"."""
    depth, parts = 0, [""]
    for character in re.findall(r"\\.|.", pattern):
        depth += (character == "(") - (character == ")")
        if character == "|" and depth == 0:
            parts.append("")
        else:
            parts[-1] += character
    return [re.sub(r"\(\?P<found>\.\*\)$|\.\*$", "…", part).strip() for part in parts]


def _lower(words: str) -> str:
    """A sentence in the middle of another: names that are written large stay."""
    first = words.partition(" ")[0].rstrip("',s")
    return words if first.isupper() and len(first) > 1 else words[0].lower() + words[1:]
