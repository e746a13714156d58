"""Find a drill and read it: one of the suites that come with Drillyard, or a user's file."""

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
VERSIONS = {BASICS: 1, "oncall": 4, "oncall-hard": 3}  # scores of one version of a suite can be compared
SUITES = tuple(VERSIONS)
FIX = "compare it with one that works (`drillyard drill show DRILL`), or see docs/drill-files.md"


@cache
def names(suite: str | None = None) -> tuple[str, ...]:
    """Of one suite, or of all."""
    if suite not in (None, *SUITES):
        raise BadDrill(f"there is no suite {quoted(suite)}", f"there are: {', '.join(SUITES)}")
    suites = SUITES if suite is None else (suite,)
    return tuple(path.stem for one in suites for path in sorted((FOLDER / one).glob("*.toml")))


def seed_in_suite(name: str, seed: int) -> int:
    """With one seed for all, the page of one drill would name the faulty member of the next. `basics` hides none."""
    return seed if suite_of(name) == "basics" else Random(f"{seed} {name}").randrange(1, 10**6)  # noqa: S311


def suite_of(name: str) -> str:
    """Empty for a user's file."""
    return next((suite for suite in SUITES if name in names(suite)), "")


def version_of(name: str) -> str:
    """The drill's suite and its version; empty for a user's file."""
    return f"{suite} {VERSIONS[suite]}" if (suite := suite_of(name)) else ""


def groups(suite: str) -> dict[str, list[str]]:
    """The drills of a suite by the key of their page, without its member. Those of one key look alike."""
    found: dict[str, list[str]] = {}
    for name in names(suite):
        if page := load(name, 1).page:
            found.setdefault(page.key.partition("/")[0], []).append(name)
    return found


def load(name: str, seed: int) -> Drill:
    """The seed decides what the drill leaves to chance."""
    drill = parse(storable(Path(name).stem), text_of(name), seed)
    return replace(drill, has_own_time=False) if suite_of(name) else drill


def is_file(name: str) -> bool:
    return name.lower().endswith(".toml") or "/" in name


def is_combined(name: str) -> bool:
    """Whether the seed chooses other drills for it."""
    return "combines" in parse_toml(text_of(name), f"drill {name}", endless=True)


def hash_of(name: str) -> str:
    """Of the drill's text, and of the drills that it combines."""
    texts = [text_of(name)]
    if suite := parse_toml(texts[0], f"drill {name}", endless=True).get("combines"):
        texts += map(text_of, _with_layer(suite))
    return sha256(storable("".join(texts)).encode()).hexdigest()[:12]


def text_of(name: str) -> str:
    if not is_file(name) and name not in names():
        raise BadDrill(f"there is no drill {name!r}", f"there are: {', '.join(names())}; or give a file, as ./my.toml")
    try:
        return read_text(name if is_file(name) else FOLDER / suite_of(name) / f"{name}.toml")
    except Unreadable as error:
        raise BadDrill(error.problem, "give a file, or a name of `drillyard drill list`") from error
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
            problem = f"{source}: its format is {quoted(found)}, and this version reads 1 and {FORMAT}"
            raise BadInput(problem, "use the version of drillyard that it was written for")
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
