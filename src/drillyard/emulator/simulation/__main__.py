"""Run one simulation per seed and print each result as a line of JSON.

    python -P -m drillyard.emulator.simulation --seeds 0..99 [--stores 3] [--history] [--log]

With `--seeds -`, seed ranges are read from standard input, one per line, until EOF. This lets a parent process hand
out more seeds as earlier ones finish.

Each result is printed as soon as it is ready. The output is meant for Drillyard's own CLI and tools. The exit code is
0 if all seeds passed, 1 if any seed violated an invariant, and 2 for invalid arguments.
"""

from __future__ import annotations

import argparse
import gc
import json
import sys
from collections.abc import Iterable
from typing import Any

from msgspec.structs import asdict

from drillyard.emulator.simulation.clusters import ClientCall, InvariantViolation, Simulation, SimulationScale
from drillyard.emulator.simulation.world import SECOND_US

Json = dict[str, Any]


def parse_seed_range(text: str) -> range:
    """Parse a single seed such as `7`, or an inclusive range such as `3..9`."""
    text = text.strip()
    first, dots, last = text.partition("..")
    if not first.isdecimal() or (dots and not last.isdecimal()):
        raise argparse.ArgumentTypeError(f"{text!r} is not a seed or a range such as 0..99")
    return range(int(first), int(last or first) + 1)


def run(seed: int, scale: SimulationScale | None = None, *, with_history: bool, with_log: bool) -> Json:
    """Simulate one seed and return the result as a JSON object."""
    simulation = Simulation(seed, scale)
    document: Json = {"seed": seed}
    try:
        outcome = simulation.run()
    except InvariantViolation as violation:
        document |= {"passed": False, "invariant": violation.invariant, "text": str(violation)}
    except Exception as fault:  # catch everything, so that the failing seed is always reported
        document |= {"passed": False, "invariant": "no exception", "text": f"{type(fault).__name__}: {fault}"}
    else:
        document |= {"passed": True, **asdict(outcome)}
        history = outcome.history
        del document["history"]
        document["calls"] = len(history)
        if with_history:
            document["history"] = [_call_to_json(call) for call in history]
    document["trace"] = simulation.world.trace_hash
    document["virtual_us"] = simulation.world.now_us
    if with_log or not document["passed"]:
        document["log"] = [[round(at / SECOND_US, 6), text] for at, text in simulation.world.log_lines]
    return document


def _call_to_json(call: ClientCall) -> list[object]:
    """Convert a call to a list of its field values. Bytes are decoded, since simulated keys and values are ASCII."""
    return [value.decode() if isinstance(value, bytes) else value for value in asdict(call).values()]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m drillyard.emulator.simulation")
    parser.add_argument("--seeds", type=_parse_seeds_argument, required=True, metavar="A..B")
    parser.add_argument("--stores", type=int, help="stores per cluster (default: chosen by the seed)")
    parser.add_argument("--history", action="store_true", help="include the history of client operations")
    parser.add_argument("--log", action="store_true", help="include a human-readable event log")
    options = parser.parse_args(arguments)
    gc.freeze()
    gc.disable()  # a running simulation creates little cyclic garbage, so collect only between seeds
    all_passed = True
    for seed in (seed for seeds in options.seeds for seed in seeds):
        document = run(seed, SimulationScale(stores=options.stores), with_history=options.history, with_log=options.log)
        gc.collect()
        all_passed &= document["passed"]
        try:
            print(json.dumps(document, separators=(",", ":")), flush=True)
        except BrokenPipeError:  # the reader has closed the pipe
            return 1
    return 0 if all_passed else 1


def _parse_seeds_argument(text: str) -> Iterable[range]:
    return map(parse_seed_range, sys.stdin) if text == "-" else (parse_seed_range(text),)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
