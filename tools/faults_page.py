"""docs/faults.md: the kinds of faults with their options, from the table itself."""

from __future__ import annotations

from drillyard.faults.fault import FaultKind, FaultOption
from drillyard.faults.kinds import KINDS
from drillyard.model.member import EMULATED, REAL
from drillyard.runtimes.registry import RUNTIMES

INTRODUCTION = """\
# Faults

Break a cluster on purpose, and have it back as it was. A fault is added to a member of a running deployment; it is
undone when its time is over, when you heal it, and when the program that added it ends, however that ends.

```sh
./yard up
./yard fault add latency tikv1 --delay-ms 200 --for 60   # says: answers clients after
./yard fault list                                        # says: latency tikv1: in effect
./yard fault heal --all                                  # says: undone
./yard down --delete-data
```

```python
import drillyard

with drillyard.cluster_sync() as cluster:
    with cluster.fault("pause", "tikv1") as fault:
        print(fault.effect)
    print(cluster.verify(wait_s=30).is_ready)  # prints: True
```

The asynchronous API and the clusters of the [pytest fixtures](pytest.md) have the same `fault`. From the command line a
fault belongs to nobody: it stays until its time is over (`--for`) or it is healed.

- **Proof.** Each fault measures its own effect and says what it was. `in effect` without a measure means that nothing
  changed, for instance because the member led no region: then a test of yours shows nothing either.
- **Refusals.** A fault that would cost a quorum needs `--force`. Refused are a second fault on the same thing, members
  that do not run, and clusters that somebody else started. The table says which kind works on which runtime and server.
- **Nothing is left behind.** Each fault is written to a ledger with its undo before anything is touched, and one small
  process, the guard, undoes it. If the guard is killed too, the next command starts another, and says what was undone.
  `drillyard down` heals the faults of its deployment first.
"""


def text() -> str:
    places = {
        f"{name}, {server}": entry.abilities[server] for name, entry in RUNTIMES.items() for server in (EMULATED, REAL)
    }
    rows = [
        [
            f"[`{kind.name}`](#{kind.name})",
            kind.about,
            *("yes" if kind.needs <= has else "no" for has in places.values()),
        ]
        for kind in KINDS.values()
    ]
    lines = [["kind", "what it does", *places], ["---"] * (2 + len(places)), *rows]
    table = "".join(f"| {' | '.join(line)} |\n" for line in lines)
    return "\n".join([INTRODUCTION, "## Kinds", "", table, *map(_section, KINDS.values())])


def _section(kind: FaultKind) -> str:
    lines = [
        f"### {kind.name}",
        "",
        kind.about,
        "",
        f"- Target: {kind.target}.",
        f"- What operators see: {kind.seen}",
        f"- Undo: {kind.undone_by}",
        "",
    ]
    if kind.options:
        lines += ["| option | | default |", "| --- | --- | --- |", *map(_row, kind.options), ""]
    return "\n".join(lines)


def _row(option: FaultOption) -> str:
    default = f"{option.default:g}" if isinstance(option.default, float) else str(option.default)
    choices = f" One of {', '.join(f'`{choice}`' for choice in option.choices)}." if option.choices else ""
    return f"| `--{option.name.replace('_', '-')}` | {option.about}{choices} | `{default}` |"
