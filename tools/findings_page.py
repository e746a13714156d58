"""Generates docs/reference/findings.md from the rules."""

from __future__ import annotations

from drillyard.clients.pd_operators import RECENT_S
from drillyard.health.causes.catalogue import ALL_CAUSES
from drillyard.health.findings.disks import PD_HUNG_S
from drillyard.health.findings.rules import RULES
from drillyard.operations.survey.collect import MAX_SUSPECT_REGIONS, WINDOW_S
from drillyard.operations.survey.direct import MAX_LOCK_SCAN_REGIONS

INTRODUCTION = f"""\
# Findings

A *finding* is one thing that is wrong with a cluster, whether or not a health check fails. `verify`, `diagnose`,
`watch`, the dashboard and `Cluster.findings()` all report the same findings, and none during a trial. They need neither
TiDB nor Prometheus. [Diagnosis accuracy](../internals/diagnosis-accuracy.md) shows how often they are right.

| Field | Meaning |
| --- | --- |
| `cause` | A stable name, from the table below or from [Causes](causes.md) |
| `severity` | `critical` if a health check fails or clients are probably affected, otherwise `warning` |
| `subjects` | The members, jobs or services concerned. Empty for the cluster as a whole |
| `measured`, `threshold` | What was observed, and the condition under which it is reported |
| `evidence` | A command that shows the same facts without Drillyard |
| `data` | The effect on the stored data |
| `fix` | What to do. Where only the owner of a service or setting can know, it says to ask them |

A finding replaces its own symptoms. For example, a store with a hung disk is reported as `slow-disk` rather than as
`store-disconnected`. On an attached cluster, the `drillyard act` commands in a fix need `attach --allow-actions`.

## Rolling restarts

While `drillyard restart --rolling` runs, a member that is restarting or not responding gives no finding. The command
itself fails if the cluster does not recover within two minutes. `verify` still fails while a member is down. A paused
member is always reported, and so are two members of one role that are down together.

Any other restart gives no finding only if clients are served and no other member is at fault. The member has two
minutes to return. For two minutes after its start, `slow-start` and `replica-behind` are not reported.

On an attached cluster, a store that is down counts as restarting only if its leaders were evicted first. Without an
eviction, a recent start may be part of a crash loop, so it excuses only replicas that are catching up. Between the
end of an eviction and the store's restart, `leaders-evicted` can appear. Nothing announces the restart of a PD member,
so `watch` allows it 30 s, but a single `verify` reports it. `watch` makes no allowance for a member that goes down a
second time within ten minutes. A PD member that stays up but fails requests on and off is reported after at most two
minutes per PD member.

## Recent restarts

`recent-restart` is a warning about a member that is running again, so that a crash loop is visible between crashes.

| How the previous run ended | Reported |
| --- | --- |
| A panic, a fatal error, or no shutdown line, which suggests a kill or a lack of memory | For 30 minutes |
| A clean shutdown | From 2 to 10 minutes after the start, unless it is part of a rolling restart |
| Unknown, because the log cannot be searched | For 10 minutes, unless another member is restarting now |
| In any way, with three starts in 30 minutes | While that holds |

A restart counts as rolling if another member is restarting, or started within 10 minutes of it. A start of the whole
cluster is not reported, and neither is a new member whose log can be searched.

On an attached cluster, the reason comes from the [logs](../guides/attach.md#logs) of the eight members that started
last. After a suspected kill, the finding also gives the member's memory and the share that its block cache may take. In
containers, the reason comes from the recorded exit, and only automatic restarts are reported. Local members never
restart by themselves, so they never have this finding.

## Removing a store

While PD moves the replicas off a store that is being removed, the health checks pass and `store-offline` is a warning.
The removal counts as progressing if a replica left the store in the last {RECENT_S // 60} minutes, or if a move is
running and none has failed in that time. Otherwise `verify` fails, and the finding gives the reason.
A TiFlash store holds no voters, so its removal is only a warning even if it has stalled.

## Rules that were not checked

If the servers do not provide what a rule needs, `verify` prints a line that starts with `not checked`, and `--json` has
the field `not_checked`. This does not affect the exit code. For example, TiKV and PD report no memory limit before
version 8.1.

## What Drillyard reads

Drillyard reads PD's API, the temporary settings in PD's etcd, and every member's metrics and settings.
Each store also forwards an empty request to
one or two other stores, and some to the PD leader, which measures those links. With more than 16 stores, a store whose
only tested link is slow tests up to three more. On a cluster that Drillyard runs, it also reads logs, data directories
and the results of its load generators.

If a store has ever been slow or has rejected requests, its metrics are read again about {WINDOW_S:g} s later, and only
the change counts. A PD member with signs of a slow disk is watched for one or two fsyncs, for at most
{PD_HUNG_S:g} s.

## Rules

| Cause | Meaning | Reported when |
| --- | --- | --- |"""

LIMITS = f"""
## Limits

- Findings describe the present. They miss a problem that has already ended, and trends such as growing memory usage.
  Use [Prometheus](../guides/monitoring.md) for those.
- Locks are scanned only if all members run. With more than {MAX_LOCK_SCAN_REGIONS} regions, the scan covers the
  {MAX_SUSPECT_REGIONS} regions in which the stores report the oldest resolved timestamps. Emulated stores report none.
- TiDB's `tidb_gc_life_time` cannot be read without SQL, so a value of more than two days is reported as `gc-off`.
- Only the placement rules of the group `pd` are read. TiDB's placement policies may intend a difference between stores,
  so under TiDB, `stores-uneven` compares only stores with the same labels, apart from the narrowest.
- Of several failed health checks, only the first is diagnosed. The rules above apply regardless.
- Thread pools are measured only on stores that are read twice. Real stores update RocksDB's stall time every 10 s, so
  most readings miss it; flow control, which replaces those stalls by default, is always visible.
- `memory-overcommitted` recognises a shared host by the stores' addresses, and checks at most 16 hosts.
- There are no rules for a host's CPU, disk or network metrics. Real stores do not report their open files.
- The thresholds are tested on emulated stores. `critical-error`, `resolved-ts-stuck`, `clock-drift`, and the signs from
  flow control, reads, latches, the coprocessor and thread pools are tested only on constructed input.
"""


def text() -> str:
    rows = []
    for cause in sorted({rule.cause for rule in RULES}):
        meaning = ALL_CAUSES[cause].removesuffix(" No subject is required.")
        conditions = "; or ".join(rule.threshold for rule in RULES if rule.cause == cause)
        rows.append(f"| `{cause}` | {meaning} | {conditions} |")
    return "\n".join([INTRODUCTION, *rows, LIMITS])
