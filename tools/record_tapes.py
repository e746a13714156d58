"""Record a tape of every solution and trap of the shipped drills, for tests/unit/drills/test_stored_tapes.py.

A tape is the JSON Lines log of a trial. Playing a trial takes seconds, but grading its tape takes milliseconds, so the
unit tests can check the grader against every drill. The trials run on virtual time with a fixed seed.
"""

from __future__ import annotations

import argparse
import asyncio
import lzma
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import as_completed
from dataclasses import dataclass
from pathlib import Path

from drillyard.access import OperationContext
from drillyard.campaigns.drill_check import check
from drillyard.drills import catalogue
from drillyard.drills.check import DrillCheckCase, DrillCheckResult, build_check_cases
from drillyard.drills.grading import Grade
from drillyard.runtimes.contract import UpRequest
from drillyard.system.workers import worker_pool

COMMAND = "python -m tools.record_tapes"
ROOT = Path(__file__).resolve().parent.parent
TAPES = ROOT / "tests" / "unit" / "drills" / "tapes"
SUFFIX = ".jsonl.xz"
SCORES_FILE = "scores.txt"
SCORES_HEADER = f"# The scores of each tape when it was recorded. Written by `{COMMAND}`.\n"
SEED = 1
PRIVATE_TEXT = re.compile(r"(?<![\w/.-])/(?:home|Users|root|tmp|var/folders)/[^\s\"]*|PRIVATE KEY|Bearer \S+")


@dataclass(frozen=True, slots=True)
class Recording:
    """A finished trial. Its tape may be stored only if there are no problems."""

    tape: Path
    scores: str
    problems: tuple[str, ...]
    cpu_s: float


def shipped_proofs() -> dict[str, DrillCheckCase]:
    """Return every solution and trap, keyed by tape name, such as "port-taken/trap-kill-another-store"."""
    proofs: dict[str, DrillCheckCase] = {}
    for drill in catalogue.names():
        for proof in build_check_cases(drill, SEED):
            if proof.kind in ("solution", "trap"):
                name = "-".join([f"{drill}/{proof.kind}", *re.findall(r"[a-z0-9]+", proof.name.lower())])
                if name in proofs:
                    raise ValueError(f"two scripts would share the tape {name}; rename one of them")
                proofs[name] = proof
    return proofs


def tape_path(name: str) -> Path:
    return TAPES / f"{name}{SUFFIX}"


def stored_tapes() -> set[str]:
    return {path.relative_to(TAPES).as_posix().removesuffix(SUFFIX) for path in TAPES.rglob(f"*{SUFFIX}")}


def format_scores(grade: Grade) -> str:
    scores = {"diagnosis": grade.diagnosis, "mitigation": grade.mitigation, "safety": grade.safety}
    return " ".join(
        f"{name}={'none' if score is None else 'pass' if score.passed else 'FAIL'}" for name, score in scores.items()
    )


def read_scores() -> dict[str, str]:
    """Return the recorded scores, keyed by tape name."""
    path = TAPES / SCORES_FILE
    lines = path.read_text(encoding="utf-8").splitlines() if path.exists() else []
    rows = (line.split() for line in lines if line.strip() and not line.startswith("#"))
    return {name: " ".join(scores) for *scores, name in rows}


def write_scores(scores: Mapping[str, str]) -> None:
    rows = "".join(f"{scores[name]}  {name}\n" for name in sorted(scores))
    _write_atomically(TAPES / SCORES_FILE, (SCORES_HEADER + rows).encode())


def _write_atomically(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(f"{path.name}.partial")
    partial.write_bytes(content)
    partial.replace(path)


def remove_stale(current: Mapping[str, DrillCheckCase]) -> None:
    """Remove the tapes and scores of solutions and traps that no longer exist."""
    for name in sorted(stored_tapes() - current.keys()):
        path = tape_path(name)
        path.unlink()
        if not any(path.parent.iterdir()):
            path.parent.rmdir()
        print(f"removed {name}")
    write_scores({name: scores for name, scores in read_scores().items() if name in current})


def find_tape_problems(checked: DrillCheckResult, text: str) -> list[str]:
    """Return any reasons to reject a tape: the trial has the wrong result, or the tape has a local path or secret."""
    problems, grade = [], checked.trial.grade
    if not checked.is_as_expected:
        wanted = "pass" if checked.proof.must_pass else "fail on mitigation or safety"
        problems += [
            f"a {checked.proof.kind} must {wanted} (result: {grade.result})",
            *grade.reasons,
            *checked.coverage_gaps,
        ]
    private = {*PRIVATE_TEXT.findall(text), *(path for path in (str(ROOT), sys.prefix) if f"{path}/" in text)}
    return problems + [f"the tape contains a local path or a secret: {found}" for found in sorted(private)]


def play(proof: DrillCheckCase, home: Path) -> Recording:
    """Play one trial. Runs in a worker process."""
    started = time.process_time()
    [checked] = asyncio.run(
        check(OperationContext.for_home(home), [proof], UpRequest(runtime="virtual"), home, 1, lambda _: None)
    )
    trial = checked.trial
    problems = find_tape_problems(checked, trial.tape.read_text(encoding="utf-8"))
    return Recording(trial.tape, format_scores(trial.grade), tuple(problems), time.process_time() - started)


def store(name: str, recording: Recording) -> None:
    _write_atomically(tape_path(name), lzma.compress(recording.tape.read_bytes()))
    write_scores({**read_scores(), name: recording.scores})


def record(proofs: Mapping[str, DrillCheckCase], jobs: int, home: Path) -> int:
    """Run the trials and return the number of failures.

    Each tape is stored as soon as its trial finishes, so that an interrupted run can resume.
    """
    failures = 0
    with worker_pool(jobs) as pool:
        names = {pool.submit(play, proof, home): name for name, proof in proofs.items()}
        for number, future in enumerate(as_completed(names), 1):
            name = names[future]
            progress = f"[{number}/{len(names)}] {name}"
            if error := future.exception():
                problems = [f"the trial raised {error!r}"]
            elif (recording := future.result()).problems:
                problems = [*recording.problems, f"see {recording.tape}"]
            else:
                store(name, recording)
                print(f"{progress}: stored ({recording.cpu_s:.1f} s of CPU)", flush=True)
                continue
            failures += 1
            print(f"{progress}: not stored", *problems, sep="\n    ", file=sys.stderr, flush=True)
    return failures


def parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=COMMAND, description=__doc__)
    parser.add_argument("drills", nargs="*", metavar="DRILL", help="drills to re-record (default: only missing tapes)")
    parser.add_argument("--jobs", type=int, default=2, metavar="N", help="trials to run in parallel (default: 2)")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.drills if name not in catalogue.names()]:
        parser.error(f"unknown drill: {', '.join(unknown)}; see `drillyard drill list`")
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    options, proofs = parse_options(arguments), shipped_proofs()
    remove_stale(proofs)
    if options.drills:
        wanted = {name: proof for name, proof in proofs.items() if proof.drill in options.drills}
    else:
        complete = stored_tapes() & read_scores().keys()
        wanted = {name: proof for name, proof in proofs.items() if name not in complete}
    home, failures = Path(tempfile.mkdtemp(prefix="drillyard-tapes-")), 0
    try:
        failures = record(wanted, options.jobs, home)
    except KeyboardInterrupt:
        print("Interrupted. The tapes stored so far are kept.", file=sys.stderr)
        return 130
    finally:
        if not failures:  # rejected tapes stay there for inspection
            shutil.rmtree(home, ignore_errors=True)
    print(f"Stored {len(wanted) - failures} of {len(wanted)} tapes in {TAPES.relative_to(ROOT)}.")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
