"""Find and load drills, either from the built-in suites or from a user's file."""

from __future__ import annotations

from dataclasses import replace
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from typing import Any

from drillyard.drills.rulesets.contract.sources import (
    BuildRequest,
    FileFormat,
    file_formats,
    generated_suites,
)
from drillyard.drills.spec.drill import BadDrill, Drill
from drillyard.drills.spec.error_list import FIX_HINT, collecting_errors
from drillyard.drills.spec.fields import FORMAT
from drillyard.drills.spec.seeds import derive_drill_seed
from drillyard.drills.spec.unsupported import NOTHING, UnsupportedFeatures
from drillyard.errors import DrillyardError
from drillyard.faults.kinds import KINDS
from drillyard.inputs.documents import parse_toml, replace_surrogates
from drillyard.inputs.files import UnreadableInput, read_text
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.records import convert, suggest
from drillyard.inputs.toml_lines import TomlLines

SUITES_DIR = Path(__file__).with_name("suites")
TEMPLATE = SUITES_DIR / "template.toml"
BASICS = "basics"
GENERATED_SUITES = generated_suites()
GENERATED_DRILLS = {name: suite for suite in GENERATED_SUITES.values() for name in suite.levels}
# Scores are comparable only within a suite version.
VERSIONS = {BASICS: 4, "oncall": 8, "oncall-hard": 6} | {one.name: one.version for one in GENERATED_SUITES.values()}
SUITES = tuple(VERSIONS)


@cache
def names(suite: str | None = None) -> tuple[str, ...]:
    """Return the names of the drills in `suite`, or of all built-in drill files if it is None."""
    if suite not in (None, *SUITES):
        raise BadDrill(f"unknown suite {short_repr(suite)}", suggest(str(suite), SUITES))
    if suite in GENERATED_SUITES:
        return tuple(GENERATED_SUITES[suite].levels)
    suites = SUITES if suite is None else (suite,)
    return tuple(path.stem for one in suites for path in sorted((SUITES_DIR / one).glob("*.toml")))


def seed_in_suite(name: str, seed: int) -> int:
    """Derive a drill's seed from the seed of a suite run.

    The `basics` suite does not hide the faulty member, so its drills use the seed unchanged. So do generated
    drills, whose seed tells whether they are for training or for testing.
    """
    return seed if suite_of(name) in (BASICS, *GENERATED_SUITES) else derive_drill_seed(name, seed)


def suite_of(name: str) -> str:
    """Return the name of the suite that contains the drill, or "" for a custom drill file."""
    return next((suite for suite in SUITES if name in names(suite)), "")


def version_of(name: str) -> str:
    """Return the name and version of the drill's suite, such as "oncall 4", or "" for a custom drill file."""
    return f"{suite} {VERSIONS[suite]}" if (suite := suite_of(name)) else ""


def group_by_alert(suite: str) -> dict[str, list[str]]:
    """Group a suite's drills by the alert that they raise, ignoring any member name in the alert key.

    Drills in the same group are called look-alikes.
    """
    found: dict[str, list[str]] = {}
    for name in names(suite):
        if page := load(name, 1).page:
            found.setdefault(page.key.partition("/")[0], []).append(name)
    return found


def load(name: str, seed: int, unsupported: UnsupportedFeatures = NOTHING) -> Drill:
    """Load a drill by name or path, using `seed` for its random choices, which avoid anything `unsupported`."""
    if suite := GENERATED_DRILLS.get(name):
        return suite.generate(suite.levels[name], seed)
    drill = parse(replace_surrogates(Path(name).stem), read_source(name), seed, unsupported)
    return replace(drill, has_own_time=False) if suite_of(name) else drill


def is_file(name: str) -> bool:
    return name.lower().endswith(".toml") or "/" in name


def is_combined(name: str) -> bool:
    """True if the seed chooses the drill's incidents, so that each seed is a task of its own."""
    return name in GENERATED_DRILLS or "combines" in parse_toml(read_source(name), f"drill {name}", endless=True)


def hash_of(name: str) -> str:
    """Return a short hash of the drill's file.

    For a combined drill, the hash also covers the file of every drill that could be picked for the combination.
    """
    if generated := GENERATED_DRILLS.get(name):
        return generated.hash_level(generated.levels[name])
    texts = [read_source(name)]
    if suite := parse_toml(texts[0], f"drill {name}", endless=True).get("combines"):
        texts += map(read_source, _combinable_names(suite))
    return sha256(replace_surrogates("".join(texts)).encode()).hexdigest()[:12]


def read_source(name: str) -> str:
    if name in GENERATED_DRILLS:
        raise BadDrill(f"{name} is generated from a seed, and has no file", "run it to see its events in the grade")
    if not is_file(name) and name not in names():
        hint = suggest(name, (*names(), *GENERATED_DRILLS), "drillyard drill list")
        raise BadDrill(f"unknown drill {name!r}", f"pass a path such as ./my.toml, or a drill's name; {hint}")
    try:
        return read_text(name if is_file(name) else SUITES_DIR / suite_of(name) / f"{name}.toml")
    except UnreadableInput as error:
        raise BadDrill(error.problem, "pass a drill file, or a name from `drillyard drill list`") from error
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error


def _load_combinable(suite: str, seed: int, unsupported: UnsupportedFeatures) -> list[Drill]:
    return [load(name, seed_in_suite(name, seed), unsupported) for name in _combinable_names(suite)]


def _combinable_names(suite: str) -> list[str]:
    return [name for name in names(suite) if suite not in GENERATED_SUITES and "\n[hard]\n" in read_source(name)]


def _find_format(source: str, text: str, tree: dict[str, Any]) -> FileFormat:
    number, formats = tree.get("format", 1), file_formats()
    if found := next((one for one in formats if one.number == number), None):
        return found
    known = " and ".join(str(one.number) for one in formats)
    problem = f"unsupported format {short_repr(number)} (this version reads formats {known})"
    line = TomlLines(text).line_of(("format",))
    raise BadDrill(f"{source}: line {line}: {problem}", "use the Drillyard version that the drill was written for")


def _read_fields(source: str, text: str, tree: dict[str, Any], seed: int) -> tuple[FileFormat, Any]:
    """Return the file's format and the file as a struct, or raise `BadDrill` with all of its errors."""
    with collecting_errors(source, text) as problems:
        if "format" not in tree and "solutions" in tree and "closing" in tree:
            problems.add((), f"format is missing; start the file with `format = {FORMAT}`")
            tree = tree | {"format": FORMAT}
        file_format = _find_format(source, text, tree)
        schema = file_format.check(tree, seed, problems)
        suite = tree.get("combines")
        is_known = isinstance(suite, str) and problems.check_name(("combines",), "suite", suite, SUITES)
        if is_known and not _combinable_names(tree["combines"]):
            problems.add(("combines",), f"no two drills in the suite {suite} can be combined")
    return file_format, convert(tree, schema, source, FIX_HINT)


def parse(name: str, text: str, seed: int, unsupported: UnsupportedFeatures = NOTHING) -> Drill:
    source = f"drill {name}"
    try:
        tree = parse_toml(text, source, endless=True)
        file_format, file = _read_fields(source, text, tree, seed)
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error
    try:
        combinable = partial(_load_combinable, seed=seed, unsupported=unsupported)
        drill = file_format.build(file, BuildRequest(name, tree, seed, unsupported, combinable))
    except DrillyardError as error:
        raise BadDrill(f"{source}: {error.problem}", error.fix) from error
    except ValueError as error:
        raise BadDrill(f"{source}: {error}", FIX_HINT) from error
    return _allow_for_slow_recovery(drill)


def _allow_for_slow_recovery(drill: Drill) -> Drill:
    """Extend the time that the service gets to recover, if the cluster is slow to notice the repair of a fault."""
    needed = (KINDS[fault.kind].recovers_within_s for fault in drill.faults if fault.kind in KINDS)
    objective = replace(drill.expected.objective, settles_s=max((drill.expected.objective.settles_s, *needed)))
    return replace(drill, expected=replace(drill.expected, objective=objective))
