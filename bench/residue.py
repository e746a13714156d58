"""What is left behind when programs, commands, drills, the guard of faults and the keeper are killed.

Each round adds faults, from programs, commands and drills, and sends SIGKILL to some of those who work on them, at
random moments. Then the user does what users do: looks at the cluster, or brings it up if the keeper was killed. After
that nothing may be left, which is looked for at the members themselves and not in the ledger.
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

from bench.deployment import standing
from bench.figures import Figure, Results
from bench.plan import BenchFailed
from drillyard.faults.ledger import FaultState, opened
from drillyard.model.topology import Role
from drillyard.runtimes.choice import Runtimes
from drillyard.runtimes.local.controls import secret_headers
from drillyard.wire import controls, kvrpcpb, metapb, services

RESIDUE = Figure("residue", "faults left behind after 1,000 SIGKILLs at random moments", "", 0.0)
KILLS, LIMIT_S = 1000, 2400.0
CALM_S = 40.0  # within which a cluster is as it was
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
DRILLS = 0.1  # of those who add faults: each needs a cluster of its own
STORES, PDS = ("tikv0", "tikv1", "tikv2"), ("pd0", "pd1", "pd2")
FAULTS = (
    *((kind, STORES + PDS) for kind in ("kill", "pause", "stutter", "latency", "cut")),
    *((kind, STORES) for kind in ("low-space", "evict-leaders")),
    ("lock-left", ("user", "item")),
)


class Left(BenchFailed):
    """Something was left behind."""


@dataclass(frozen=True, slots=True)
class Actor:
    """A program, a command or a drill that adds faults."""

    kind: str
    process: subprocess.Popen[bytes]


@dataclass(slots=True)
class Killer:
    """One cluster under `home`, on which faults are added and those who added them killed."""

    home: Path
    chance: random.Random
    kills: dict[str, int] = field(default_factory=dict)

    def until(self, kills: int, over: float) -> None:
        """Rounds until so many were killed, or the time (monotonic) is over."""
        while sum(self.kills.values()) < kills and time.monotonic() < over:
            self.round()

    def round(self) -> None:
        story: list[str] = []
        actors = [self._begin(story) for _ in range(self.chance.randint(1, 3))]
        if self.chance.random() < 0.8:  # else they are killed while they start
            self._wait_for_a_fault()
        for _ in range(self.chance.randint(2, 6)):
            time.sleep(self.chance.random() * 0.5)
            self._kill_one(actors, story)
        for actor in actors:
            self._kill(actor.process.pid, actor.kind, story)
            actor.process.wait()
        self._come_to_rest(story)

    def _wait_for_a_fault(self) -> None:
        """That is written down, or in effect."""
        wanted = self.chance.choice((FaultState.INTENDED, FaultState.IN_EFFECT))
        over = time.monotonic() + 10.0
        while time.monotonic() < over:
            if (self.home / "faults.open").exists():
                with opened(self.home) as ledger:
                    states = {one.state for one in ledger.open_faults()}
                if states and (wanted is FaultState.INTENDED or wanted in states):
                    return
            time.sleep(0.02)

    def _begin(self, story: list[str]) -> Actor:
        kind, targets = self.chance.choice(FAULTS)
        target = self.chance.choice(targets)
        lasts_s = f"{self.chance.random() * 2:.2f}"
        who = "drill" if self.chance.random() < DRILLS else self.chance.choice(("program", "command"))
        match who:
            case "drill":
                argv = (
                    *DRILLYARD,
                    "drill",
                    "run",
                    str(self._drill),
                    "--name",
                    f"drill-{self.chance.randrange(1 << 32)}",
                )
            case "program":
                argv = (sys.executable, "-c", PROGRAM, kind, target, lasts_s)
            case _:
                argv = (*DRILLYARD, "fault", "add", kind, target, "--for", str(float(lasts_s) + 0.1), "--force")
        story.append(f"drill {argv[-1]}" if who == "drill" else f"{who}: {kind} {target} for {lasts_s} s")
        output = subprocess.DEVNULL
        return Actor(who, subprocess.Popen(argv, env=self._environment, stdout=output, stderr=output))

    @property
    def _drill(self) -> Path:
        path = self.home / "short.toml"
        path.write_text(DRILL, encoding="utf-8")
        return path

    def _kill_one(self, actors: list[Actor], story: list[str]) -> None:
        victim = self.chance.choices(("actor", "guard", "keeper"), (6, 6, 1))[0]
        if victim == "actor":
            actor = self.chance.choice(actors)
            self._kill(actor.process.pid, actor.kind, story)
        elif victim == "guard":
            self._kill(next(self._guards(), 0), victim, story)
        else:
            self._kill(self._keeper() or 0, victim, story)

    def _kill(self, pid: int, who: str, story: list[str]) -> None:
        if not pid:
            return
        with contextlib.suppress(ProcessLookupError, psutil.NoSuchProcess):
            if psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                os.kill(pid, signal.SIGKILL)
                self.kills[who] = self.kills.get(who, 0) + 1
                story.append(f"killed: {who}")

    # --- what users do then ------------------------------------------------------------------------------------------

    def _come_to_rest(self, story: list[str]) -> None:
        self._run("status")
        over = time.monotonic() + CALM_S
        while found := self.left():
            if time.monotonic() > over:
                said = "\n".join((*story, "left:", *found, self._run("fault", "list")))
                raise Left(f"after {sum(self.kills.values())} kills:\n{said}")
            if self._keeper() is None:
                self._run("up")
            elif not any(self._guards()):
                self._run("status")
            time.sleep(0.1)

    def left(self) -> list[str]:
        """Everything of a fault that can be found, at the members themselves first."""
        deployment = asyncio.run(Runtimes(self.home).deployment("default"))
        members, secret = deployment.members, secret_headers(deployment.directory)
        found = [f"{one.name} does not run" for one in members if not one.pid]
        pids = {one.name: one.pid for one in members if one.pid}
        found += [f"{name} is stopped" for name, pid in pids.items() if _is_stopped(pid)]
        if found:
            return found
        try:
            for one in members:
                at = one.addresses.get("status") or one.addresses["client"]
                if _ask(at, controls.LINKS, secret)["rules"]:
                    found.append(f"{one.name} has rules for its links")
                if one.role is Role.TIKV and _ask(at, controls.SPACE, secret)["limit_bytes"] is not None:
                    found.append(f"{one.name} has a limit of space")
            pd = next(one.addresses["client"] for one in members if one.role is Role.PD)
            if "evict-leader-scheduler" in _ask(pd, "/pd/api/v1/schedulers"):
                found.append("PD evicts leaders")
            found += [f"a lock on {key!r}" for key in _locks(pd)]
        except (OSError, KeyError, ValueError) as trouble:
            found.append(f"not known: {type(trouble).__name__}: {trouble}")
        found += ["the ledger has open faults"] if (self.home / "faults.open").exists() else []
        found += [f"guard {pid}" for pid in self._guards()]
        return found + [f"of a drill: {' '.join(words)}" for words in self._of_drills()]

    # --- processes ---------------------------------------------------------------------------------------------------

    @property
    def _environment(self) -> dict[str, str]:
        return {**os.environ, "DRILLYARD_HOME": str(self.home)}

    def _run(self, *words: str) -> str:
        done = subprocess.run([*DRILLYARD, *words], env=self._environment, capture_output=True, text=True, timeout=120)
        return done.stdout

    def _guards(self) -> Iterator[int]:
        wanted = ["-m", "drillyard.faults.guard", str(self.home)]
        for process in psutil.process_iter(["cmdline"]):
            if (process.info["cmdline"] or [])[-3:] == wanted:
                yield process.pid

    def _of_drills(self) -> Iterator[list[str]]:
        """The command lines of members and keepers of drills' clusters."""
        place = str(self.home / "deployments" / "drill-")
        for process in psutil.process_iter(["cmdline"]):
            words = process.info["cmdline"] or []
            if any(place in word for word in words):
                yield words

    def _keeper(self) -> int | None:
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


def _ask(address: str, path: str, headers: dict[str, str] | None = None) -> Any:
    request = urllib.request.Request(f"http://{address}{path}", headers=headers or {})
    with urllib.request.urlopen(request, timeout=5) as answer:
        return json.load(answer)


def _locks(pd: str) -> list[bytes]:
    """Every lock in the cluster, asked of the stores that lead its regions."""
    import grpc

    stores = {one["store"]["id"]: one["store"]["address"] for one in _ask(pd, "/pd/api/v1/stores")["stores"]}
    found: list[bytes] = []
    for region in _ask(pd, "/pd/api/v1/regions")["regions"]:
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
    with standing() as made:
        killer = Killer(made.home, random.Random(seed))
        began = time.monotonic()
        killer.until(KILLS, began + LIMIT_S)
        spent_s = time.monotonic() - began
        print(
            f"bench: {sum(killer.kills.values())} killed in {spent_s:.0f} s: {killer.kills}",
            file=sys.stderr,
            flush=True,
        )
        results.add(RESIDUE, 0.0)
