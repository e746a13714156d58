"""The pd-ctl commands to test, with their expected output. They cover each subcommand that uses a running cluster.

pd-ctl exits with 0 even on failure, so its output decides the result: a query must print JSON, and a change must
print a success message. The suite also runs every command against a real PD 8.1 as a baseline. `jobs` fills in
placeholders such as `{region}` and runs the commands.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass

JSON = ""  # in place of a pattern: the output must be valid JSON and not a PD error


@dataclass(frozen=True, slots=True)
class PdCtlCommand:
    """A pd-ctl command line and its expected output, given as a regular expression or as `JSON`."""

    words: str
    prints: str = JSON

    def output_error(self, printed: str) -> str:
        """Return an error message if the output indicates failure, otherwise ""."""
        output = printed.strip()
        if self.prints:
            return "" if re.search(self.prints, output) else output or "no output"
        try:
            value = json.loads(output)
        except ValueError:
            return output or "no output"
        return str(value) if isinstance(value, str) and value.startswith("[PD:") else ""


SUCCESS = "[Ss]uccess"
AREAS: Mapping[str, tuple[PdCtlCommand, ...]] = {
    "health, members and the cluster": (
        PdCtlCommand("health"),
        PdCtlCommand("ping", r"time: "),
        PdCtlCommand("cluster"),
        PdCtlCommand("cluster status"),
        PdCtlCommand("member"),
        PdCtlCommand("member leader show"),
        PdCtlCommand("member leader_priority pd1 3", SUCCESS),
        PdCtlCommand("member leader_priority pd1 0", SUCCESS),
        PdCtlCommand("tso 395181938313123110", r"system: +20"),
        PdCtlCommand("log info", SUCCESS),
    ),
    "configuration": (
        PdCtlCommand("config show"),
        PdCtlCommand("config show all"),
        PdCtlCommand("config show schedule"),
        PdCtlCommand("config show replication"),
        PdCtlCommand("config show server"),
        PdCtlCommand("config show label-property"),
        PdCtlCommand("config show cluster-version"),
        PdCtlCommand("config show replication-mode"),
        PdCtlCommand("config set max-store-down-time 45m", SUCCESS),
        PdCtlCommand("config set leader-schedule-limit 8", SUCCESS),
        PdCtlCommand("config set region-schedule-limit 1024", SUCCESS),
        PdCtlCommand("config set low-space-ratio 0.85", SUCCESS),
        PdCtlCommand("config set location-labels zone,host", SUCCESS),
        PdCtlCommand('config set location-labels ""', SUCCESS),
        PdCtlCommand("config set cluster-version 8.1.0", SUCCESS),
        PdCtlCommand("config placement-rules show"),
        PdCtlCommand("config placement-rules show --group=pd"),
        PdCtlCommand("config placement-rules rule-group show"),
        PdCtlCommand("config placement-rules rule-bundle get pd"),
    ),
    "stores": (
        PdCtlCommand("store"),
        PdCtlCommand("store {store}"),
        PdCtlCommand("store check up"),
        PdCtlCommand("store label {store} zone z1", SUCCESS),
        PdCtlCommand("store label {store} zone --delete", SUCCESS),
        PdCtlCommand("store weight {store} 2 3", SUCCESS),
        PdCtlCommand("store weight {store} 1 1", SUCCESS),
        PdCtlCommand("store limit"),
        PdCtlCommand("store limit {store} 20 add-peer", SUCCESS),
        PdCtlCommand("store limit all 15", SUCCESS),
        PdCtlCommand("label"),
        PdCtlCommand("label store zone z1"),
    ),
    "regions": (
        PdCtlCommand("region"),
        PdCtlCommand("region {region}"),
        PdCtlCommand("region key --format=raw a"),
        PdCtlCommand("region key --format=hex 61"),
        PdCtlCommand("region keys --format=raw a"),
        PdCtlCommand("region scan"),
        PdCtlCommand("region sibling {region}"),
        PdCtlCommand("region store {store}"),
        *(
            PdCtlCommand(f"region check {kind}")
            for kind in (
                "miss-peer",
                "extra-peer",
                "down-peer",
                "learner-peer",
                "pending-peer",
                "offline-peer",
                "empty-region",
                "oversized-region",
                "undersized-region",
                "hist-size",
                "hist-keys",
            )
        ),
        *(
            PdCtlCommand(f"region top{measure} 3")
            for measure in ("read", "write", "confver", "version", "size", "keys", "cpu")
        ),
        PdCtlCommand("region range-holes"),
    ),
    "hot regions and safe points": (
        PdCtlCommand("hot read"),
        PdCtlCommand("hot write"),
        PdCtlCommand("hot store"),
        PdCtlCommand("hot history 0 1"),
        PdCtlCommand("service-gc-safepoint"),
        PdCtlCommand("min-resolved-ts"),
    ),
    "schedulers": (
        PdCtlCommand("scheduler show"),
        PdCtlCommand("scheduler add evict-leader-scheduler {spare}", SUCCESS),
        PdCtlCommand("scheduler config evict-leader-scheduler"),
        PdCtlCommand("scheduler remove evict-leader-scheduler-{spare}", SUCCESS),
        PdCtlCommand("scheduler pause balance-region-scheduler 60", SUCCESS),
        PdCtlCommand("scheduler show --status paused"),
        PdCtlCommand("scheduler resume balance-region-scheduler", SUCCESS),
        PdCtlCommand("scheduler config balance-hot-region-scheduler"),
        PdCtlCommand("scheduler config balance-leader-scheduler"),
        PdCtlCommand("scheduler describe balance-region-scheduler"),
        PdCtlCommand("scheduler remove balance-leader-scheduler", SUCCESS),
        PdCtlCommand("scheduler add balance-leader-scheduler", SUCCESS),
        PdCtlCommand("scheduler remove balance-leader-scheduler", SUCCESS),
        PdCtlCommand("scheduler remove balance-region-scheduler", SUCCESS),
    ),
    "operators": (
        PdCtlCommand("operator show"),
        PdCtlCommand("operator add transfer-leader {region} {other}", SUCCESS),
        PdCtlCommand("operator check {region}", r"status: \w+\b"),
        PdCtlCommand("operator add add-peer {region} {spare}", SUCCESS),
        PdCtlCommand("operator remove {region}", f"{SUCCESS}|operator not found"),
        PdCtlCommand("operator add scatter-region {region}", SUCCESS),
        PdCtlCommand("operator show leader"),
        PdCtlCommand("operator show region"),
        PdCtlCommand("operator history 1", r"currentStep"),
    ),
    "unsafe operations": (
        PdCtlCommand("unsafe remove-failed-stores show"),
        PdCtlCommand("unsafe remove-failed-stores {store}", r"is up and connected"),
    ),
    "a store leaves and returns, PD leadership changes": (
        PdCtlCommand("store delete {spare}", SUCCESS),
        PdCtlCommand("store cancel-delete {spare}", SUCCESS),
        PdCtlCommand("store remove-tombstone", SUCCESS),
        PdCtlCommand("member leader transfer {follower}", SUCCESS),
        PdCtlCommand("member leader resign", SUCCESS),
        PdCtlCommand("member delete name nobody", "nobody"),
    ),
}


def command_error(command: PdCtlCommand, code: int | None, out: str, errors: str) -> str:
    """Return an error message if the command timed out, exited with an error or printed the wrong output, else ""."""
    if code is None:
        return "timed out"
    return command.output_error(out) if code == 0 else f"exit code {code}: {errors or out}"
