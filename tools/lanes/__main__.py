"""Run lanes of tests, one after the other, and print a table of their results.

Without a name, run every lane that the gate (.ci/run) leaves out, except `long`. Lanes that have already passed on
exactly this code are skipped, so the same command resumes an interrupted run. A lane that you name always runs.
"""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from tools.lanes import results
from tools.lanes.runner import run_lane
from tools.lanes.table import ROOT, Lane, read_lanes

INTERRUPTED = 130


def main(arguments: Sequence[str], root: Path = ROOT) -> int:
    lanes = read_lanes(root / "tests" / "lanes.toml")
    options = _parse(arguments, lanes)
    names = options.lanes or [name for name, lane in lanes.items() if lane.run_by == "full"]
    folder, code = root / ".cache" / "lanes", results.code_checksum(root)
    finished: dict[str, results.Result | None] = dict.fromkeys(names)
    if code and not options.lanes:
        if options.restart:
            for name in names:
                (folder / name / "result.json").unlink(missing_ok=True)
        finished = {name: results.earlier_pass(folder / name / "result.json", code) for name in names}
    _interrupt_on_signals()
    try:
        for name in [name for name, result in finished.items() if result is None]:
            print(f"\nLane {name}: {lanes[name].about}", flush=True)
            finished[name] = result = run_lane(name, lanes[name], root, folder / name)
            if code:
                results.save(folder / name / "result.json", code, result)
    except KeyboardInterrupt:
        print("\nInterrupted." + ("" if options.lanes else " Run the same command again to resume."))
        return INTERRUPTED
    finally:
        print(f"\n{results.table(finished)}", flush=True)
    return int(any(result and result.problem for result in finished.values()))


def _interrupt_on_signals() -> None:
    """This includes SIGINT, because a shell ignores it in background jobs and pytest would inherit that."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup keeps its effect
        signal.signal(signal.SIGHUP, signal.default_int_handler)


def _parse(arguments: Sequence[str], lanes: Mapping[str, Lane]) -> argparse.Namespace:
    listing = "".join(f"\n  {name:12}{lane.run_by:9}{lane.about}" for name, lane in lanes.items())
    parser = argparse.ArgumentParser(
        prog=".ci/full",
        description=__doc__,
        epilog=f"lanes, and what runs them:{listing}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("lanes", nargs="*", metavar="LANE", help="run only these lanes")
    parser.add_argument("--restart", action="store_true", help="also run the lanes that have already passed")
    options = parser.parse_args(arguments)
    for name in options.lanes:
        if name not in lanes:
            parser.error(f"there is no lane {name!r}; choose from {', '.join(lanes)}")
    return options


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
