"""Generates docs/reference/faults.md, the fault reference, from the fault definitions."""

from __future__ import annotations

from drillyard.faults.fault import FaultKind, FaultOption
from drillyard.faults.kinds import KINDS
from drillyard.runtimes.registry import RUNTIMES, RuntimeEntry

INTRODUCTION = """\
# Faults

This page lists the faults that you can inject with `drillyard fault add KIND TARGET`, or with `cluster.fault()` in
Python. The target is usually a member, such as `tikv1`. See [Inject faults](../guides/inject-faults.md) for a
worked example. Durations and sizes accept [units](command-line.md#durations), as in `--delay-ms 0.2s` or
`--left-mb 1GB`.

The table shows which faults are supported on each runtime, with emulated and with real servers.
"""

MECHANISMS = """\
## How faults are implemented

No fault needs root or changes your machine's firewall or settings.

| Fault | Local emulated servers | Local real servers | Containers |
| --- | --- | --- | --- |
| `cut`, `latency`, `packet-loss` | The member buffers traffic | A relay buffers traffic | Packets are delayed or \
dropped |
| `stutter` | Signals | Signals | ptrace |
| `low-space` | A limit inside the store | A sparse file | A sparse file |
| `old-logs`, `growing-logs` | A limit inside the store | A sparse file | Not supported |
| `slow-disk` | The member waits before each fsync | The relay delays each fsync | Not supported |
| `take-port` | A helper process binds the port | A helper process binds the port | Not supported |

- **Relays.** `drillyard up --tikv-binary FILE --relays` puts a TCP proxy on each real server's ports and moves the
  server to another loopback address. All traffic goes through the proxy, so do not use relays for benchmarks. Drills
  start relays automatically when they need them.
- **Slow disks.** Behind a relay, a real server runs under a seccomp filter that makes `fsync` and `fdatasync` wait for
  the relay. Other system calls are not intercepted, and nothing is traced, so `kernel.yama.ptrace_scope` does not
  matter. The delay is constant, and a member with a hung disk can still be paused and killed. The reported effect is
  the duration of one extra fsync, which the relay makes under the same filter. If the relay is killed, the server's
  fsyncs fail until you restart the member.
- **Hosts for slow disks.** The filter needs Linux 5.5 on x86-64 or ARM64. On other hosts, and in a sandbox that forbids
  or already uses seccomp notifications, `slow-disk` is refused with the reason. It has been tested on x86-64 with a
  real PD, but not with a real TiKV.
- **Packet loss.** Traffic between local members is delayed but never dropped. It resumes as soon as a partition heals,
  and a lost packet is simulated as a delay of at least 200 ms. Containers really lose packets, so TCP takes a while to
  retransmit them after a long partition. A new connection to a container incurs the added latency twice.
- **Sidecar containers.** A member's image needs no extra tools, because faults run in a sidecar. Depending on the
  fault, the sidecar shares the member's network (with `NET_ADMIN`), processes (with `SYS_PTRACE`) or volume. The
  sidecar uses `python:3-alpine`, or the image in `DRILLYARD_RELAY_IMAGE`. Under Docker, network faults need Linux 5.12
  with nf_tables and nfnetlink_queue.
- **Restarts.** Faults that survive a member's restart are reapplied within a few seconds.
- **The fault guard.** This background process injects and undoes faults. If it is killed, network faults and slow
  disks end, as does `stutter` on a container. The next command starts a new guard, which resumes or undoes each fault.
- **The sparse file.** TiKV counts the length of `snap/del_range_placeholder` in its data directory as used space,
  although the file occupies no disk space. Real TiKV 8.5.5 measures its disk only once a minute, so the effect is
  delayed.
- **Rejected writes.** A store rejects writes only when its free space is below `storage.reserve-space`. Local emulated
  stores reserve 64 MiB. For all other stores, the setting is 0. To change this setting, use a
  [topology file](../guides/topology.md). Set a small `raftstore.capacity` too, because a real store reserves at least
  5 % of its capacity. Drills that use `low-space` change both settings automatically.

Except for slow disks, these mechanisms were tested on Linux with PD 8.1 and TiKV 8.1. They have not been tested on
macOS, Docker Desktop or OrbStack, or with PingCAP's images or `python:3-alpine`. A drill can fail on real servers even
if its faults are supported there; see [Drills on real servers](../internals/real-servers.md).
"""


def text() -> str:
    places = {f"{name}, {server}": (entry, server) for name, entry in RUNTIMES.items() for server in entry.abilities}
    rows = [
        [f"[`{kind.name}`](#{kind.name})", kind.about, *(_format_support(kind, *place) for place in places.values())]
        for kind in KINDS.values()
    ]
    lines = [["Kind", "Description", *places], ["---"] * (2 + len(places)), *rows]
    table = "".join(f"| {' | '.join(line)} |\n" for line in lines)
    return "\n".join([INTRODUCTION, "## Kinds", "", table, *map(_format_section, KINDS.values()), MECHANISMS])


def _format_support(kind: FaultKind, entry: RuntimeEntry, server: str) -> str:
    if kind.needs <= entry.abilities_of(server, has_relays=False):
        return "yes"
    return "with `--relays`" if kind.needs <= entry.abilities_of(server, has_relays=True) else "no"


def _format_section(kind: FaultKind) -> str:
    lines = [
        f"### {kind.name}",
        "",
        kind.about,
        "",
        f"- Target: {kind.target}.",
        f"- Symptoms: {kind.seen}",
        f"- Undo: {kind.undone_by}",
        "",
    ]
    if kind.options:
        lines += [
            "| Option | Description | Default |",
            "| --- | --- | --- |",
            *map(_format_option_row, kind.options),
            "",
        ]
    return "\n".join(lines)


def _format_option_row(option: FaultOption) -> str:
    default = f"{option.default:g}" if isinstance(option.default, float) else str(option.default)
    default_cell = f"`{default}`" if default else ""
    choices = f" One of {', '.join(f'`{choice}`' for choice in option.choices)}." if option.choices else ""
    return f"| `--{option.name.replace('_', '-')}` | {option.about}{choices} | {default_cell} |"
