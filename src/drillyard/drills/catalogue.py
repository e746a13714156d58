"""Find and load drills, either from the built-in suites or from a user's file."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from hashlib import sha256
from pathlib import Path
from random import Random

from drillyard.drills.spec import combining, format_1, format_2
from drillyard.drills.spec.drill import BadDrill, Drill
from drillyard.drills.spec.fields import FORMAT, CombinationFile, DrillFile
from drillyard.drills.spec.validation import validate_drill
from drillyard.errors import DrillyardError
from drillyard.inputs.documents import parse_toml, replace_surrogates
from drillyard.inputs.files import UnreadableInput, read_text
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.records import convert

SUITES_DIR = Path(__file__).with_name("suites")
TEMPLATE = SUITES_DIR / "template.toml"
BASICS = "basics"
VERSIONS = {BASICS: 1, "oncall": 4, "oncall-hard": 3}  # scores are comparable only within a suite version
SUITES = tuple(VERSIONS)
FIX_HINT = "compare the file with a working drill (`drillyard drill show DRILL`)"


@cache
def names(suite: str | None = None) -> tuple[str, ...]:
    """Return the names of the drills in `suite`, or in all suites if it is None."""
    if suite not in (None, *SUITES):
        raise BadDrill(f"unknown suite {short_repr(suite)}", f"choose from: {', '.join(SUITES)}")
    suites = SUITES if suite is None else (suite,)
    return tuple(path.stem for one in suites for path in sorted((SUITES_DIR / one).glob("*.toml")))


def seed_in_suite(name: str, seed: int) -> int:
    """Derive a drill's seed from the seed of a suite run.

    If all drills shared a seed, one drill's alert would reveal which member is faulty in the next drill. The `basics`
    suite does not hide the faulty member, so its drills use the seed unchanged.
    """
    return seed if suite_of(name) == "basics" else Random(f"{seed} {name}").randrange(1, 10**6)  # noqa: S311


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


def load(name: str, seed: int) -> Drill:
    """Load a drill by name or path, using `seed` for its random choices."""
    drill = parse(replace_surrogates(Path(name).stem), read_source(name), seed)
    return replace(drill, has_own_time=False) if suite_of(name) else drill


def is_file(name: str) -> bool:
    return name.lower().endswith(".toml") or "/" in name


def is_combined(name: str) -> bool:
    """True if the drill is a combination of two randomly chosen drills."""
    return "combines" in parse_toml(read_source(name), f"drill {name}", endless=True)


def hash_of(name: str) -> str:
    """Return a short hash of the drill's file.

    For a combined drill, the hash also covers the file of every drill that could be picked for the combination.
    """
    texts = [read_source(name)]
    if suite := parse_toml(texts[0], f"drill {name}", endless=True).get("combines"):
        texts += map(read_source, _combinable_names(suite))
    return sha256(replace_surrogates("".join(texts)).encode()).hexdigest()[:12]


def read_source(name: str) -> str:
    if not is_file(name) and name not in names():
        raise BadDrill(f"unknown drill {name!r}", f"pass a path such as ./my.toml, or one of: {', '.join(names())}")
    try:
        return read_text(name if is_file(name) else SUITES_DIR / suite_of(name) / f"{name}.toml")
    except UnreadableInput as error:
        raise BadDrill(error.problem, "pass a drill file, or a name from `drillyard drill list`") from error
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error


def _load_combinable(suite: str, seed: int) -> list[Drill]:
    return [load(name, seed_in_suite(name, seed)) for name in _combinable_names(suite)]


def _combinable_names(suite: str) -> list[str]:
    return [name for name in names(suite) if "\n[hard]\n" in read_source(name)]


def parse(name: str, text: str, seed: int) -> Drill:
    source = f"drill {name}"
    try:
        tree = parse_toml(text, source, endless=True)
        if (found := tree.get("format", 1)) not in (1, FORMAT):
            problem = f"{source}: unsupported format {short_repr(found)} (this version reads formats 1 and {FORMAT})"
            raise BadInput(problem, "use the Drillyard version that the drill was written for")
        file: DrillFile | CombinationFile | format_1.OldDrillFile
        if found != FORMAT:
            file = convert(tree, format_1.OldDrillFile, source, FIX_HINT)
        elif "combines" in tree:
            file = convert(tree, CombinationFile, source, FIX_HINT)
        else:
            file = convert(tree, DrillFile, source, FIX_HINT)
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error
    try:
        if isinstance(file, DrillFile):
            drill = format_2.build_drill(name, file, tree, seed)
        elif isinstance(file, CombinationFile):
            drill = combining.build_drill(name, file, tree, _load_combinable(file.combines, seed), seed)
        else:
            drill = format_1.build_drill(name, file, tree, seed)
        validate_drill(drill)
    except DrillyardError as error:
        raise BadDrill(f"{source}: {error.problem}", error.fix) from error
    except ValueError as error:
        raise BadDrill(f"{source}: {error}", FIX_HINT) from error
    return drill
