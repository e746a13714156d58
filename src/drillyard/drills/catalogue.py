"""Find and load drills, either from the built-in suites or from a user's file."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from hashlib import sha256
from pathlib import Path
from random import Random

from drillyard.drills.spec import combining, format_1, format_2
from drillyard.drills.spec.checks import check
from drillyard.drills.spec.drill import BadDrill, Drill
from drillyard.drills.spec.fields import FORMAT, CombinationFile, DrillFile
from drillyard.errors import DrillyardError
from drillyard.inputs.documents import parse_toml, storable
from drillyard.inputs.files import Unreadable, read_text
from drillyard.inputs.limits import BadInput, quoted
from drillyard.inputs.records import convert

FOLDER = Path(__file__).with_name("suites")
TEMPLATE = FOLDER / "template.toml"
BASICS = "basics"
VERSIONS = {BASICS: 1, "oncall": 4, "oncall-hard": 3}  # scores are comparable only within a suite version
SUITES = tuple(VERSIONS)
FIX = "compare the file with a working drill (`drillyard drill show DRILL`)"


@cache
def names(suite: str | None = None) -> tuple[str, ...]:
    """Return the names of the drills in `suite`, or in all suites if it is None."""
    if suite not in (None, *SUITES):
        raise BadDrill(f"unknown suite {quoted(suite)}", f"choose from: {', '.join(SUITES)}")
    suites = SUITES if suite is None else (suite,)
    return tuple(path.stem for one in suites for path in sorted((FOLDER / one).glob("*.toml")))


def seed_in_suite(name: str, seed: int) -> int:
    """Derive a drill's seed from the seed of a suite run.

    If all drills shared a seed, one drill's alert would reveal the faulty member of the next. The `basics` suite does
    not hide the faulty member, so it uses the seed unchanged.
    """
    return seed if suite_of(name) == "basics" else Random(f"{seed} {name}").randrange(1, 10**6)  # noqa: S311


def suite_of(name: str) -> str:
    """Return the suite that contains the drill, or "" for a user's file."""
    return next((suite for suite in SUITES if name in names(suite)), "")


def version_of(name: str) -> str:
    """Return the drill's suite and its version, such as "oncall 4", or "" for a user's file."""
    return f"{suite} {VERSIONS[suite]}" if (suite := suite_of(name)) else ""


def groups(suite: str) -> dict[str, list[str]]:
    """Group a suite's drills by alert key, ignoring the member name. Drills in the same group are look-alikes."""
    found: dict[str, list[str]] = {}
    for name in names(suite):
        if page := load(name, 1).page:
            found.setdefault(page.key.partition("/")[0], []).append(name)
    return found


def load(name: str, seed: int) -> Drill:
    """Load a drill by name or path, using `seed` for its random choices."""
    drill = parse(storable(Path(name).stem), text_of(name), seed)
    return replace(drill, has_own_time=False) if suite_of(name) else drill


def is_file(name: str) -> bool:
    return name.lower().endswith(".toml") or "/" in name


def is_combined(name: str) -> bool:
    """True if the drill is a combination of two randomly chosen drills."""
    return "combines" in parse_toml(text_of(name), f"drill {name}", endless=True)


def hash_of(name: str) -> str:
    """Return a short hash of the drill's file and of all drill files that it can combine."""
    texts = [text_of(name)]
    if suite := parse_toml(texts[0], f"drill {name}", endless=True).get("combines"):
        texts += map(text_of, _with_layer(suite))
    return sha256(storable("".join(texts)).encode()).hexdigest()[:12]


def text_of(name: str) -> str:
    if not is_file(name) and name not in names():
        raise BadDrill(f"unknown drill {name!r}", f"pass a path such as ./my.toml, or one of: {', '.join(names())}")
    try:
        return read_text(name if is_file(name) else FOLDER / suite_of(name) / f"{name}.toml")
    except Unreadable as error:
        raise BadDrill(error.problem, "pass a drill file, or a name from `drillyard drill list`") from error
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error


def _combinable(suite: str, seed: int) -> list[Drill]:
    return [load(name, seed_in_suite(name, seed)) for name in _with_layer(suite)]


def _with_layer(suite: str) -> list[str]:
    return [name for name in names(suite) if "\n[hard]\n" in text_of(name)]


def parse(name: str, text: str, seed: int) -> Drill:
    source = f"drill {name}"
    try:
        tree = parse_toml(text, source, endless=True)
        if (found := tree.get("format", 1)) not in (1, FORMAT):
            problem = f"{source}: unsupported format {quoted(found)} (this version reads formats 1 and {FORMAT})"
            raise BadInput(problem, "use the Drillyard version that the drill was written for")
        file: DrillFile | CombinationFile | format_1.OldDrillFile
        if found != FORMAT:
            file = convert(tree, format_1.OldDrillFile, source, FIX)
        elif "combines" in tree:
            file = convert(tree, CombinationFile, source, FIX)
        else:
            file = convert(tree, DrillFile, source, FIX)
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error
    try:
        if isinstance(file, DrillFile):
            drill = format_2.drill_of(name, file, tree, seed)
        elif isinstance(file, CombinationFile):
            drill = combining.drill_of(name, file, tree, _combinable(file.combines, seed), seed)
        else:
            drill = format_1.drill_of(name, file, tree, seed)
        check(drill)
    except DrillyardError as error:
        raise BadDrill(f"{source}: {error.problem}", error.fix) from error
    except ValueError as error:
        raise BadDrill(f"{source}: {error}", FIX) from error
    return drill
