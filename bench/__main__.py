"""Entry point of `./yard bench`: run benchmarks, print a table and optionally save the results."""

from __future__ import annotations

import argparse
import json
import sys
import time
import traceback
from functools import partial
from pathlib import Path
from typing import Any

from bench import (
    attached,
    baselines,
    calls,
    campaigns,
    containers,
    drills,
    environment,
    episodes,
    etcd_comparison,
    failover,
    fault_cleanup,
    figures,
    growth,
    lifecycle,
    multi_region,
    outage_accuracy,
    process_regressions,
    regions,
    saved_results,
    simulation,
    soak,
    sweeps,
    throughput,
)
from bench.figures import Results
from bench.plan import Bench, BenchFailed, limited_rounds


def all_benchmarks(soak_minutes: float = 60.0) -> tuple[Bench, ...]:
    return (
        Bench("commands", "run time of --help, status and other commands", lifecycle.measure_commands, rounds=1),
        Bench("start", "cluster startup and shutdown time", lifecycle.measure_startup, rounds=20),
        Bench(
            "run", "run time of `run -- true`, beside `up` and `down`", lifecycle.measure_run, rounds=10, is_usual=False
        ),
        Bench("forks", "startup cost with and without forking the members", lifecycle.measure_forking, is_usual=False),
        Bench("memory", "memory use of idle members", lifecycle.measure_idle_memory),
        Bench("failover", "recovery time after a leader is killed", failover.measure),
        Bench("throughput", "throughput of the official clients on one region", throughput.measure),
        Bench("spread", "throughput on 1, 16 and 256 regions", multi_region.measure, rounds=1, is_usual=False),
        Bench("peers", "throughput and latency compared with etcd", etcd_comparison.measure),
        Bench("release", "throughput compared with an earlier release", process_regressions.measure, is_usual=False),
        Bench("transactions", "scan and transaction throughput", throughput.measure_transactions),
        Bench("calls", "server CPU overhead of HTTP/2 and gRPC", calls.measure, is_usual=False),
        Bench("fresh", "time to create or reset a test cluster", lifecycle.measure_test_cluster),
        Bench("regions", "idle cost and recovery time with 1, 100 and 1,000 regions", regions.measure, rounds=1),
        Bench(
            "growth", "cost of a split with 1,000 to 5,000 regions", growth.measure_regions, rounds=3, is_usual=False
        ),
        Bench("connections", "cost of 100 to 2,000 connections", growth.measure_connections, rounds=3, is_usual=False),
        Bench("simulation", "speed of the cluster simulator", simulation.measure_simulator),
        Bench("checker", "speed of the consistency checkers", simulation.measure_checkers),
        Bench("in-flight", "throughput with 1 to 256 operations in flight", sweeps.measure_concurrency, is_usual=False),
        Bench("keys", "performance with 10,000 to 1,000,000 keys", sweeps.measure_key_counts, rounds=1, is_usual=False),
        Bench("members", "performance with 3 to 9 stores or PD members", sweeps.measure_member_counts, is_usual=False),
        Bench(
            "drills",
            "fault detection time, network fault overhead and trial cost",
            drills.measure,
            rounds=3,
            limit_s=900.0,
        ),
        Bench("campaigns", "campaign throughput, memory use and report time", campaigns.measure, 3, False, 900.0),
        Bench("environment", "cost of resets, steps and open episodes in training", environment.measure, 1, False),
        Bench("episodes", "cost of a generated episode with `expert`", episodes.measure, 1, False),
        Bench(
            "baselines",
            "pass rates of the built-in operators on the oncall suite",
            baselines.measure,
            rounds=1,
            is_usual=False,
        ),
        Bench(
            "attached",
            "`verify` and `watch` with 200,000 regions (needs scripts/build-real-pd)",
            attached.measure,
            1,
            is_usual=False,
        ),
        Bench("ruler", "accuracy of outage measurements", outage_accuracy.measure, is_usual=False),
        Bench(
            "compose",
            "startup time in containers (needs Docker and scripts/build-images)",
            containers.measure,
            is_usual=False,
        ),
        Bench("residue", "fault cleanup after 1,000 random SIGKILLs", fault_cleanup.measure, rounds=1, is_usual=False),
        Bench(
            "soak",
            "resource use under sustained load (see --minutes)",
            partial(soak.measure, soak_minutes),
            rounds=1,
            is_usual=False,
        ),
    )


def main() -> int:
    options = _parse_options()
    known = all_benchmarks(options.minutes)
    chosen = [bench for bench in known if (bench.name in options.bench if options.bench else bench.is_usual)]
    documents = [run_benchmark(bench, options.runs or bench.rounds, options.keep) for bench in chosen]
    print(figures.format_table(row for document in documents for row in document["figures"]))
    for document in documents:
        for what, why in document.get("missing", {}).items():
            _log(f"{document['bench']}: skipped {what}: {why}")
    if options.json is not None:
        options.json.write_text(json.dumps(documents, indent=2) + "\n", encoding="utf-8")
        _log(f"wrote {options.json}")
    failed = [document["bench"] for document in documents if "failure" in document]
    if failed:
        _log(f"failed: {', '.join(failed)}")
    return 1 if failed else 0


def run_benchmark(bench: Bench, rounds: int, is_kept: bool) -> dict[str, Any]:
    """Run a benchmark and return its results as a JSON document.

    A failed round stops the benchmark without raising. The document then contains the error and the samples collected
    so far.
    """
    results, began = Results(), time.monotonic()
    document = saved_results.build_document(bench.name, results, 0.0, "")
    for number in limited_rounds(rounds, bench.limit_s):
        _log(f"{bench.name}: round {number} of {rounds}")
        failure = ""
        try:
            bench.measure(results)
        except Exception as trouble:  # report any error, so that the other benchmarks can still run
            failure = f"round {number}: {type(trouble).__name__}: {trouble}"
            _log(f"{bench.name}: {failure}")
            if not isinstance(trouble, BenchFailed):
                traceback.print_exc()
        document = saved_results.build_document(bench.name, results, time.monotonic() - began, failure)
        if is_kept:
            saved_results.save(document)
        if failure:
            break
    return document


def _parse_options() -> argparse.Namespace:
    usual = "\n".join(f"  {bench.name:<12} {bench.what}" for bench in all_benchmarks() if bench.is_usual)
    others = "\n".join(f"  {bench.name:<12} {bench.what}" for bench in all_benchmarks() if not bench.is_usual)
    parser = argparse.ArgumentParser(
        prog="./yard bench",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Benchmark emulated clusters. Each round starts a temporary cluster on free ports.",
        epilog=f"default benchmarks:\n{usual}\n\nother benchmarks:\n{others}",
    )
    names = [bench.name for bench in all_benchmarks()]
    parser.add_argument("bench", nargs="*", choices=[*names, []], metavar="BENCH", help="benchmarks to run (see below)")
    parser.add_argument(
        "--runs", type=_positive_int, metavar="N", help="number of rounds (default: varies by benchmark)"
    )
    parser.add_argument("--keep", action="store_true", help="save the results in bench/results for the documentation")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results to FILE as JSON")
    parser.add_argument("--minutes", type=float, default=60.0, metavar="N", help="soak duration (default: 60)")
    return parser.parse_args()


def _positive_int(text: str) -> int:
    if not text.isdigit() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"expected a positive integer, got {text!r}")
    return int(text)


def _log(text: str) -> None:
    print(f"bench: {text}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
