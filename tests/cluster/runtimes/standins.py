"""Helpers for starting clusters whose members are lightweight stand-in servers."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine, Mapping
from pathlib import Path
from typing import Any

from drillyard.model.deployment import Deployment
from drillyard.model.topology import Member, Topology
from drillyard.runtimes.local.plans import Executable, Executables
from drillyard.runtimes.local.runtime import LocalRuntime
from tests.support.waiting import until_async

STAND_IN = Executable("emulated", (sys.executable, "-S", "-E", str(Path(__file__).with_name("standin.py"))))
STAND_INS = Executables(STAND_IN, STAND_IN)


async def up(
    runtime: LocalRuntime, name: str = "a", behaviours: Mapping[str, str] | None = None, pd: int = 1, tikv: int = 1
) -> Deployment:
    """Start a cluster of stand-ins and wait until all are listening.

    `behaviours` maps member names to `--stand-in` values.
    """
    behaviours = behaviours or {}
    members = tuple(
        Member(m.name, m.role, flags=(f"--stand-in={behaviours[m.name]}",) if m.name in behaviours else ())
        for m in Topology.of(pd, tikv).members
    )
    deployment = await runtime.start(await runtime.plan(Topology(members), name, STAND_INS))
    await until_async(lambda: all(has_served(m.out_path, 1) for m in deployment.members))
    return deployment


def has_served(out: Path, times: int) -> bool:
    return out.exists() and out.read_text().count("serving") >= times


def run(made: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(made, 60))
