"""Run the load generators in bench/loads, one for each official client.

All generators take the arguments `PD_ENDPOINT,... ACTION IN_FLIGHT KEYS SECONDS`. IN_FLIGHT workers repeat the action
for SECONDS, choosing uniformly among KEYS keys. Values are 100 bytes long. The actions are:

- `put`, `get`: write or read one key.
- `scan`: read 100 consecutive pairs.
- `txn-put`: write one key in an optimistic transaction.
- `transfer`: lock, read and write two keys in a pessimistic transaction.
- `fill`: write every key once in batches of 500, ignoring SECONDS.

Concurrent transactions never share a key. A generator exits if any call fails.

The output is one line of JSON. `done`, `seconds`, `p50_ms` and `p99_ms` describe the run after a short warm-up.
`warmed` counts the warm-up operations, and `cpu_s` is the CPU time including the warm-up.
"""

from __future__ import annotations

import functools
import importlib.util
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from bench.figures import Results
from bench.plan import BenchFailed
from bench.saved_results import ROOT

LOADS = Path(__file__).with_name("loads")
BUILD = ROOT / "scripts" / "build-client-go"
IN_FLIGHT, KEYS, SECONDS = 64, 5000, 1.5
LIMIT_S = 600.0


class Client(Enum):
    UNARY = "tikv-client"
    BATCH = "client-go"


class ClientUnavailable(Exception):
    """The client is not installed or cannot be built on this machine."""


@dataclass(frozen=True, slots=True)
class LoadGenerator:
    """Generates load on a cluster with one of the official clients."""

    client: Client
    endpoints: Sequence[str]

    def fill(self, keys: int = KEYS) -> float:
        """Write every key once and return the rate in keys per second."""
        return run_generator(generator_command(self.client), self.endpoints, "fill", 8, keys, 0.0).rate

    def run(
        self, action: str, in_flight: int = IN_FLIGHT, keys: int = KEYS, seconds: float = SECONDS
    ) -> GeneratorStats:
        return run_generator(generator_command(self.client), self.endpoints, action, in_flight, keys, seconds)


@dataclass(frozen=True, slots=True)
class GeneratorStats:
    """The statistics that a load generator reports for one run."""

    done: int
    seconds: float
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    warmed: int = 0
    cpu_s: float = 0.0

    @property
    def rate(self) -> float:
        return self.done / self.seconds

    @property
    def total_operations(self) -> int:
        return self.done + self.warmed


def run_generator(
    command: Sequence[str],
    endpoints: Sequence[str],
    action: str,
    in_flight: int,
    keys: int = KEYS,
    seconds: float = SECONDS,
) -> GeneratorStats:
    words = (action, str(in_flight), str(keys), str(seconds))
    ran = subprocess.run(
        [*command, ",".join(endpoints), *words], capture_output=True, text=True, timeout=LIMIT_S, check=False
    )
    if ran.returncode:
        raise BenchFailed(f"{Path(command[-1]).name} {' '.join(words)} failed: {ran.stderr[-1000:]}")
    return GeneratorStats(**json.loads(ran.stdout))


def available_clients(results: Results) -> list[Client]:
    """Return the clients that are available on this machine, and record the others as missing in `results`."""
    there = []
    for client in Client:
        try:
            generator_command(client)
        except ClientUnavailable as missing:
            results.mark_missing(client.value, str(missing))
        else:
            there.append(client)
    return there


@functools.cache
def generator_command(client: Client) -> tuple[str, ...]:
    """Return the command for a client's load generator, building the generator first if necessary."""
    if client is Client.UNARY:
        if importlib.util.find_spec("tikv_client") is None:
            raise ClientUnavailable("tikv-client is not installed (it requires Python 3.11 on x86-64 Linux)")
        return sys.executable, str(LOADS / "with_tikv_client.py")
    built = subprocess.run([BUILD, "load"], capture_output=True, text=True)
    if built.returncode:
        raise ClientUnavailable(
            f"scripts/build-client-go load: {built.stderr.strip().rpartition('build-client-go: ')[2]}"
        )
    directory = Path(os.environ.get("DRILLYARD_REAL_PD_DIR", ROOT / ".cache" / "real-pd"))
    return (str(directory / "client-go-load"),)
