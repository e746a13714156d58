"""docs/reference/faults.md: the kinds of faults with their options, from the table itself."""

from __future__ import annotations

from drillyard.faults.fault import FaultKind, FaultOption
from drillyard.faults.kinds import KINDS
from drillyard.runtimes.registry import RUNTIMES, RuntimeEntry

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

The asynchronous API and the clusters of the [pytest fixtures](../getting-started/test-your-application.md) have the same `fault`. From the command line a
fault belongs to nobody: it stays until its time is over (`--for`) or it is healed.

- **Proof.** Each fault measures its own effect and says what it was. `in effect` without a measure means that nothing
  changed, for instance because the member led no region: then a test of yours shows nothing either.
- **Refusals.** A fault that would cost a quorum needs `--force`. Refused are a second fault on the same thing, members
  that do not run, and clusters that somebody else started. The table says which kind works on which runtime and server.
  A fault on the same thing that ends within two seconds is waited for.
- **Units.** Durations and sizes may have [a unit](command-line.md): `--for 1m30s`, `--delay-ms 0.2s`, `--left-mb 1GB`.
- **Nothing is left behind.** Each fault is written to a ledger with its undo before anything is touched, and one small
  process, the guard, undoes it. If the guard is killed too, the next command starts another, and says what was undone.
  `drillyard down` heals the faults of its deployment first.
"""

MECHANISMS = """\
## How they are made

No fault needs root, or changes the firewall or a setting of your machine.

| | local, emulated | local, real | containers |
| --- | --- | --- | --- |
| `cut`, `latency`, `packet-loss` | the member holds bytes back | a relay holds bytes back | packets are delayed or \
dropped |
| `stutter` | signals | signals | ptrace |
| `low-space`, `old-logs` | a limit in the store | a sparse file | a sparse file |
| `slow-disk` | the member waits before each sync | | |
| `take-port` | a small process listens there | the same | |

- **Relays.** `drillyard up --tikv-binary FILE --relays` puts a small process at the ports of each real server, which
  then listens on another loopback address. All traffic passes it, so leave it out for benchmarks. A drill that needs
  relays starts them by itself.
- **Bytes or packets.** Local members lose no byte: after a cut they go on at once, and a lost packet is a wait of
  200 ms or more. Containers lose packets, so after a long cut TCP needs a while to try again. A new connection to a
  container takes a latency twice.
- **Side containers.** A member's image needs no tools. A side container shares its network (with `NET_ADMIN`), its
  processes (with `SYS_PTRACE`) or its volume. It runs `python:3-alpine`, or the image in `DRILLYARD_RELAY_IMAGE`.
  Faults of links need Linux 5.12 with nf_tables and nfnetlink_queue under Docker.
- **A member that starts again** has its faults back within a few seconds.
- **If the guard is killed,** faults of links and the stutter of a container end by themselves. The next command starts
  another guard, which continues each fault or undoes it.
- **The sparse file** is `snap/del_range_placeholder` in the store's data. TiKV counts its length as used, and it takes
  no space on the disk.
- **A full store refuses writes** only within its `storage.reserve-space`. That is 64 MiB for a local emulated store,
  and 0 for all others. Set it in a [topology](../guides/topology.md), with a small `raftstore.capacity`: a real store
  reserves at least 5 % of its capacity. A drill with `low-space` sets both by itself.

All of this was run on Linux, with PD 8.1 and TiKV 8.1. It was not run on macOS, under Docker Desktop or OrbStack, with
the vendor's images, or with `python:3-alpine`.
"""


def text() -> str:
    places = {f"{name}, {server}": (entry, server) for name, entry in RUNTIMES.items() for server in entry.abilities}
    rows = [
        [f"[`{kind.name}`](#{kind.name})", kind.about, *(_works(kind, *place) for place in places.values())]
        for kind in KINDS.values()
    ]
    lines = [["kind", "what it does", *places], ["---"] * (2 + len(places)), *rows]
    table = "".join(f"| {' | '.join(line)} |\n" for line in lines)
    return "\n".join([INTRODUCTION, "## Kinds", "", table, *map(_section, KINDS.values()), MECHANISMS])


def _works(kind: FaultKind, entry: RuntimeEntry, server: str) -> str:
    if kind.needs <= entry.abilities_of(server, has_relays=False):
        return "yes"
    return "with `--relays`" if kind.needs <= entry.abilities_of(server, has_relays=True) else "no"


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
