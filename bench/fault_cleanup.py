"""Stress test: check that faults are cleaned up even if the processes that manage them are killed.

Each round injects faults through the Python API, the CLI or a drill. At random moments it sends SIGKILL to the
injecting processes, the fault guard or the keeper. It then runs `drillyard status` as a user would, or `drillyard up`
if the keeper was killed. After that, no fault may remain. The check inspects the members directly instead of trusting
the fault ledger.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil

from bench.deployment import running_cluster
from bench.figures import Figure, Results
from bench.plan import BenchFailed
from drillyard.faults.ledger import FaultState, opened
from drillyard.model.topology import Role
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.runtimes.local.controls import secret_headers
from drillyard.wire import controls, kvrpcpb, metapb, services

RESIDUE = Figure("residue", "faults left behind after 1,000 SIGKILLs at random moments", "", 0.0)
KILLS, LIMIT_S = 1000, 2400.0
CLEANUP_TIMEOUT_S = 40.0  # time allowed for the cluster to return to normal
DRILLYARD = (sys.executable, "-m", "drillyard")
PROGRAM = """
import asyncio, json, sys
from drillyard.api import Yard
async def main():
    async with Yard().cluster().fault(sys.argv[1], sys.argv[2], force=True):
        await asyncio.sleep(float(sys.argv[3]))
asyncio.run(main())
"""
DRILL = """
title = "A member is gone"
truth = {causes = ["killed"], members = []}
faults = [{at_s = 0, kind = "kill", target = "any tikv"}, {at_s = 0, kind = "latency", target = "any pd"}]
solution = []
limits = {diagnose_s = 60, restore_s = 60, stays_s = 1}
load = {rate = 20, keys = 10}
"""
DRILL_FRACTION = 0.1  # fraction of injectors that are drills; kept low because each drill starts its own cluster
STORES, PDS = ("tikv0", "tikv1", "tikv2"), ("pd0", "pd1", "pd2")
FAULTS = (
    *((kind, STORES + PDS) for kind in ("kill", "pause", "stutter", "latency", "cut")),
    *((kind, STORES) for kind in ("low-space", "evict-leaders")),
    ("lock-left", ("user", "item")),
)


class CleanupIncomplete(BenchFailed):
    """A fault was not fully cleaned up."""


@dataclass(frozen=True, slots=True)
class InjectorProcess:
    """A subprocess that injects faults: a Python program, a CLI command or a drill."""

    kind: str
    process: subprocess.Popen[bytes]


@dataclass(slots=True)
class CleanupStressTest:
    """Injects faults into the cluster under `home` and randomly kills the processes that manage them."""

    home: Path
    chance: random.Random
    kills: dict[str, int] = field(default_factory=dict)

    def run_until(self, kills: int, over: float) -> None:
        """Run rounds until `kills` processes have been killed or the monotonic deadline `over` has passed."""
        while sum(self.kills.values()) < kills and time.monotonic() < over:
            self.run_round()

    def run_round(self) -> None:
        story: list[str] = []
        actors = [self._start_injector(story) for _ in range(self.chance.randint(1, 3))]
        if self.chance.random() < 0.8:  # otherwise, kill the injectors during their startup
            self._wait_for_a_fault()
        for _ in range(self.chance.randint(2, 6)):
            time.sleep(self.chance.random() * 0.5)
            self._kill_random_process(actors, story)
        for actor in actors:
            self._kill(actor.process.pid, actor.kind, story)
            actor.process.wait()
        self._wait_for_cleanup(story)

    def _wait_for_a_fault(self) -> None:
        """Wait up to 10 seconds for a fault to reach a randomly chosen stage: recorded in the ledger, or active."""
        wanted = self.chance.choice((FaultState.INTENDED, FaultState.IN_EFFECT))
        over = time.monotonic() + 10.0
        while time.monotonic() < over:
            if (self.home / "faults.open").exists():
                with opened(self.home) as ledger:
                    states = {entry.state for entry in ledger.open_faults()}
                if states and (wanted is FaultState.INTENDED or wanted in states):
                    return
            time.sleep(0.02)

    def _start_injector(self, story: list[str]) -> InjectorProcess:
        kind, targets = self.chance.choice(FAULTS)
        target = self.chance.choice(targets)
        lasts_s = f"{self.chance.random() * 2:.2f}"
        who = "drill" if self.chance.random() < DRILL_FRACTION else self.chance.choice(("program", "command"))
        match who:
            case "drill":
                argv = (
                    *DRILLYARD,
                    "drill",
                    "run",
                    str(self._drill_file),
                    "--name",
                    f"drill-{self.chance.randrange(1 << 32)}",
                )
            case "program":
                argv = (sys.executable, "-c", PROGRAM, kind, target, lasts_s)
            case _:
                argv = (*DRILLYARD, "fault", "add", kind, target, "--for", str(float(lasts_s) + 0.1), "--force")
        story.append(f"drill {argv[-1]}" if who == "drill" else f"{who}: {kind} {target} for {lasts_s} s")
        output = subprocess.DEVNULL
        return InjectorProcess(who, subprocess.Popen(argv, env=self._environment, stdout=output, stderr=output))

    @property
    def _drill_file(self) -> Path:
        path = self.home / "short.toml"
        path.write_text(DRILL, encoding="utf-8")
        return path

    def _kill_random_process(self, actors: list[InjectorProcess], story: list[str]) -> None:
        victim = self.chance.choices(("actor", "guard", "keeper"), (6, 6, 1))[0]
        if victim == "actor":
            actor = self.chance.choice(actors)
            self._kill(actor.process.pid, actor.kind, story)
        elif victim == "guard":
            self._kill(next(self._guard_pids(), 0), victim, story)
        else:
            self._kill(self._keeper_pid() or 0, victim, story)

    def _kill(self, pid: int, who: str, story: list[str]) -> None:
        if not pid:
            return
        with contextlib.suppress(ProcessLookupError, psutil.NoSuchProcess):
            if psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                os.kill(pid, signal.SIGKILL)
                self.kills[who] = self.kills.get(who, 0) + 1
                story.append(f"killed: {who}")

    # ---- recovery ----

    def _wait_for_cleanup(self, story: list[str]) -> None:
        self._run("status")
        over = time.monotonic() + CLEANUP_TIMEOUT_S
        while found := self.find_leftovers():
            if time.monotonic() > over:
                said = "\n".join((*story, "left behind:", *found, self._run("fault", "list")))
                raise CleanupIncomplete(f"after {sum(self.kills.values())} kills:\n{said}")
            if self._keeper_pid() is None:
                self._run("up")
            elif not any(self._guard_pids()):
                self._run("status")
            time.sleep(0.1)

    def find_leftovers(self) -> list[str]:
        """Describe any remaining fault effects, ledger entries and leaked processes."""
        deployment = asyncio.run(RuntimeDispatcher(self.home).deployment("default"))
        members, secret = deployment.members, secret_headers(deployment.directory)
        found = [f"{member.name} is not running" for member in members if not member.pid]
        pids = {member.name: member.pid for member in members if member.pid}
        found += [f"{name} is paused" for name, pid in pids.items() if _is_stopped(pid)]
        if found:
            return found
        try:
            for member in members:
                at = member.addresses.get("status") or member.addresses["client"]
                if _get_json(at, controls.LINKS, secret)["rules"]:
                    found.append(f"{member.name} still has network fault rules")
                if member.role is Role.TIKV and _get_json(at, controls.SPACE, secret)["limit_bytes"] is not None:
                    found.append(f"{member.name} still has a disk space limit")
            pd = next(member.addresses["client"] for member in members if member.role is Role.PD)
            if "evict-leader-scheduler" in _get_json(pd, "/pd/api/v1/schedulers"):
                found.append("PD still has an evict-leader scheduler")
            found += [f"key {key!r} is still locked" for key in _scan_locks(pd)]
        except (OSError, KeyError, ValueError) as trouble:
            found.append(f"could not inspect the cluster: {type(trouble).__name__}: {trouble}")
        found += ["the ledger still lists active faults"] if (self.home / "faults.open").exists() else []
        found += [f"the fault guard is still running (pid {pid})" for pid in self._guard_pids()]
        return found + [f"a drill process is still running: {' '.join(words)}" for words in self._drill_command_lines()]

    # ---- processes ----

    @property
    def _environment(self) -> dict[str, str]:
        return {**os.environ, "DRILLYARD_HOME": str(self.home)}

    def _run(self, *words: str) -> str:
        done = subprocess.run([*DRILLYARD, *words], env=self._environment, capture_output=True, text=True, timeout=120)
        return done.stdout

    def _guard_pids(self) -> Iterator[int]:
        wanted = ["-m", "drillyard.faults.guard", str(self.home)]
        for process in psutil.process_iter(["cmdline"]):
            if (process.info["cmdline"] or [])[-3:] == wanted:
                yield process.pid

    def _drill_command_lines(self) -> Iterator[list[str]]:
        """Yield the command line of every process that belongs to a drill's cluster."""
        place = str(self.home / "deployments" / "drill-")
        for process in psutil.process_iter(["cmdline"]):
            words = process.info["cmdline"] or []
            if any(place in word for word in words):
                yield words

    def _keeper_pid(self) -> int | None:
        wanted = str(self.home / "deployments" / "default")
        for process in psutil.process_iter(["cmdline"]):
            words = process.info["cmdline"] or []
            if "drillyard.runtimes.local.keeper" in words and wanted in words:
                return int(process.pid)
        return None


def _is_stopped(pid: int) -> bool:
    try:
        return bool(psutil.Process(pid).status() == psutil.STATUS_STOPPED)
    except psutil.NoSuchProcess:
        return False


def _get_json(address: str, path: str, headers: dict[str, str] | None = None) -> Any:
    request = urllib.request.Request(f"http://{address}{path}", headers=headers or {})
    with urllib.request.urlopen(request, timeout=5) as answer:
        return json.load(answer)


def _scan_locks(pd: str) -> list[bytes]:
    """Scan each region's leader for transaction locks and return the locked keys."""
    import grpc

    stores = {one["store"]["id"]: one["store"]["address"] for one in _get_json(pd, "/pd/api/v1/stores")["stores"]}
    found: list[bytes] = []
    for region in _get_json(pd, "/pd/api/v1/regions")["regions"]:
        leader, method = region["leader"], services.TIKV.KvScanLock
        context = kvrpcpb.Context(
            region_id=region["id"],
            region_epoch=metapb.RegionEpoch(**region["epoch"]),
            peer=metapb.Peer(id=leader["id"], store_id=leader["store_id"]),
        )
        request = kvrpcpb.ScanLockRequest(context=context, max_version=(1 << 63) - 1, limit=100)
        with grpc.insecure_channel(stores[leader["store_id"]]) as channel:
            call: Callable[..., Any] = channel.unary_unary(
                method.path,
                request_serializer=type(request).SerializeToString,
                response_deserializer=method.response.FromString,
            )
            try:
                answer = call(request, timeout=5)
            except grpc.RpcError as error:
                raise OSError(str(error)) from error
        if answer.HasField("region_error"):
            raise OSError(str(answer.region_error))
        found += [lock.key for lock in answer.locks]
    return found


def measure(results: Results) -> None:
    seed = random.randrange(1 << 32)
    print(f"bench: seed {seed}", file=sys.stderr, flush=True)
    with running_cluster() as made:
        killer = CleanupStressTest(made.home, random.Random(seed))
        began = time.monotonic()
        killer.run_until(KILLS, began + LIMIT_S)
        spent_s = time.monotonic() - began
        print(
            f"bench: killed {sum(killer.kills.values())} processes in {spent_s:.0f} s: {killer.kills}",
            file=sys.stderr,
            flush=True,
        )
        results.add(RESIDUE, 0.0)
