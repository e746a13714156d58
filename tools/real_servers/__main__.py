"""Run the oncall drills on virtual time and on real PD and TiKV servers, and record how the two compare.

Each result is saved at once, and recorded trials are skipped, so you can interrupt the command and call it again. A
trial is repeated if its drill has changed. A complete run takes about eight hours. Use an otherwise idle machine.
Without --binaries or --images, only emulated servers are run.
Afterwards, `./yard docs pages` publishes the results. The exit code is 1 if any trial did not end as expected.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec

from drillyard.api.options import ClusterKwargs
from drillyard.drills import catalogue
from drillyard.errors import DrillyardError
from drillyard.runtimes.contract import ContainerImages, UpRequest
from tools.real_servers import healthy, plan, records
from tools.real_servers.records import EMULATED, SUITE, Play
from tools.real_servers.trials import run_trial
from tools.runbook.follow import PROGRAMS

HEALTHY = "healthy"
FILES = Path(".cache/real-servers")

Trial = tuple[str, Play, UpRequest, str]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./yard real-servers", description=__doc__)
    parser.add_argument("drills", nargs="*", metavar="DRILL", help=f"default: all drills of {SUITE}")
    parser.add_argument("--binaries", type=Path, metavar="DIR", help="directory with the servers and their tools")
    parser.add_argument("--images", nargs=2, metavar=("PD", "TIKV"), help="container images to run with Docker Compose")
    parser.add_argument(
        "--only", nargs="+", choices=[*map(str, Play), HEALTHY], default=[*Play, HEALTHY], help="default: all"
    )
    parser.add_argument("--again", action="store_true", help="also repeat the trials that are already recorded")
    parser.add_argument("--results", type=Path, default=records.FILE, metavar="FILE", help="default: %(default)s")
    options = parser.parse_args()
    if options.binaries and options.images:
        parser.error("use either --binaries or --images")
    if unknown := sorted(set(options.drills) - set(catalogue.names(SUITE))):
        parser.error(f"{unknown[0]} is not a drill of {SUITE}; see `drillyard drill list`")
    if options.binaries:
        os.environ["PATH"] = f"{options.binaries.absolute()}{os.pathsep}{os.environ['PATH']}"
    missing = [program for program in PROGRAMS if not shutil.which(program)]
    if missing and Play.RUNBOOK in options.only:
        if options.only is not parser.get_default("only"):
            parser.error(f"the runbook needs {', '.join(missing)}; add the missing programs to the PATH")
        print(f"Skipping the runbook, because these programs are not on the PATH: {', '.join(missing)}")
        options.only.remove(Play.RUNBOOK)
    return options


def choose_real_cluster(options: argparse.Namespace) -> tuple[UpRequest, ClusterKwargs] | None:
    if options.images:
        pd, tikv = options.images
        request = UpRequest(runtime="compose", images=ContainerImages(pd, tikv))
        return request, {"runtime": "compose", "pd_image": pd, "tikv_image": tikv, "profile": "laptop"}
    if options.binaries:
        pd, tikv = (str(options.binaries.absolute() / name) for name in ("pd-server", "tikv-server"))
        request = UpRequest(runtime="local", pd_binary=pd, tikv_binary=tikv)
        return request, {"runtime": "local", "pd_binary": pd, "tikv_binary": tikv}
    return None


def list_all_trials(real: UpRequest | None, servers: str) -> Iterator[Trial]:
    yield from ((name, play, plan.VIRTUAL, EMULATED) for name, play in plan.list_trials(plan.VIRTUAL))
    if real:
        yield from ((name, play, real, servers) for name, play in plan.list_trials(real))
    emulated_only = (name for name in catalogue.names(SUITE) if not plan.accepts(name, plan.REAL_SERVERS))
    yield from ((name, Play.RUNBOOK, UpRequest(runtime="local"), EMULATED) for name in emulated_only)


def run_missing_trials(trials: list[Trial], options: argparse.Namespace) -> bool:
    """Run and record the trials that have no result yet. Return True if all of `trials` ended as expected."""
    known = {record.key: record for record in records.read_current(options.results)}
    by_key = {(name, play, str(cluster.runtime), servers): cluster for name, play, cluster, servers in trials}
    due = [key for key in by_key if options.again or key not in known or known[key].is_void]
    for number, key in enumerate(due, 1):
        name, play, _, servers = key
        record = known[key] = run_trial(name, play, by_key[key], servers, FILES.absolute())
        records.add(record, options.results)
        outcome = "as expected" if record.is_as_expected else f"UNEXPECTED {' '.join(record.reasons)}"
        print(
            f"[{number}/{len(due)}] {', '.join(key)}: {record.result}, score {record.score:.2f}, {outcome}", flush=True
        )
    return all(known[key].is_as_expected for key in by_key)


def watch_healthy_cluster(wanted: ClusterKwargs, servers: str, options: argparse.Namespace) -> bool:
    runs, key = healthy.read_runs(options.results), (servers, str(wanted["runtime"]))
    if options.again or key not in runs:
        print(f"Watching a healthy cluster for {healthy.MINUTES} minutes.", flush=True)
        runs[key] = asyncio.run(healthy.watch_healthy_cluster(wanted, servers, FILES.absolute()))
        healthy.save_runs(runs, options.results)
    print(msgspec.json.encode(runs[key]).decode())
    return runs[key].is_as_expected


def main() -> int:
    options = parse_options()
    real, wanted = choose_real_cluster(options) or (None, None)
    servers = asyncio.run(healthy.read_versions(wanted, FILES.absolute() / "versions")) if wanted else ""
    names = options.drills or catalogue.names(SUITE)
    trials = [trial for trial in list_all_trials(real, servers) if trial[0] in names and trial[1] in options.only]
    is_as_expected = run_missing_trials(trials, options)
    if wanted and HEALTHY in options.only and not options.drills:
        is_as_expected &= watch_healthy_cluster(wanted, servers, options)
    print(f"Tapes and logs are in {FILES}.")
    return int(not is_as_expected)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except DrillyardError as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit("Interrupted. Run the command again to continue.")
