"""State keys are built and parsed through `model/state/keys.py`, where a misspelling fails the type check."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from drillyard.model.state import keys
from drillyard.model.state.entry import FixedKey
from drillyard.model.state.lookup import ENTRIES
from tests.support.state_keys import ROOT, TABLE, sources

PREFIXES = "|".join(sorted({entry.prefix for entry in ENTRIES}))
FIXED = "|".join(entry.key for entry in ENTRIES if isinstance(entry, FixedKey))
# A key, a glob or a regular expression, which may be an effect's subject or a step's `$KEY` argument.
RAW_KEY = re.compile(rf"(set |\$|\(\?:|\^)?(({PREFIXES})(\\?\.|\*|\|)\S*|{FIXED})")
STATE = re.compile(r"\b(state|first|last|states\.at\(.*\))$")
OTHER_MEANINGS = {
    ("src/drillyard/actions/hosts.py", "starts"),  # a field of an action's result
    ("src/drillyard/drills/grading/state_text.py", "safe-point"),  # a fault kind
    ("src/drillyard/drills/rulesets/format_1/criteria.py", "safe-point"),  # a fault kind
    ("src/drillyard/drills/rulesets/shift/events/requests.py", "safe-point"),  # a fault kind
    ("src/drillyard/drills/rulesets/shift/operators/down_members.py", "starts"),  # a field of an action's result
    ("src/drillyard/model/observation.py", "region-count"),  # a probe
    ("src/drillyard/model/tape.py", "ready"),  # a kind of event
}


def raw_keys(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.JoinedStr):
        texts = ["".join(str(one.value) if isinstance(one, ast.Constant) else "{}" for one in node.values)]
        children = [one for one in node.values if not isinstance(one, ast.Constant)]
    else:
        texts = [node.value] if isinstance(node, ast.Constant) and isinstance(node.value, str) else []
        children = ast.iter_child_nodes(node)
    yield from filter(RAW_KEY.fullmatch, texts)
    for child in children:
        yield from raw_keys(child)


def test_no_state_key_is_written_out() -> None:
    found = {
        (path.relative_to(ROOT).as_posix(), key) for path, tree in sources() if path != TABLE for key in raw_keys(tree)
    }
    assert found == OTHER_MEANINGS, "use an entry of drillyard.model.state.keys, as in keys.MEMBER.of(name)"


@pytest.mark.parametrize(
    "code",
    [
        'state[f"store.{name}.leader-wieght"]',
        'key.startswith("member-config.")',
        r're.fullmatch(r"store\.(.+)\.labels", key)',
        'effects = ["set scheduler*"]',
        'act("split-region", region="$region-of.a")',
        'state.get("pd-leader")',
    ],
)
def test_a_raw_key_is_noticed(code: str) -> None:
    assert len(list(raw_keys(ast.parse(code)))) == 1


def literal_lookups(tree: ast.AST) -> Iterator[str]:
    """Yield the strings with which a cluster state is indexed. Unlike `raw_keys`, this finds a misspelt prefix."""
    for node in ast.walk(tree):
        match node:
            case ast.Subscript(value=state, slice=key) | ast.Call(func=ast.Attribute(state, "get"), args=[key, *_]):
                is_text = isinstance(key, ast.JoinedStr) or isinstance(getattr(key, "value", None), str)
                if is_text and STATE.search(ast.unparse(state)):
                    yield ast.unparse(node)


def test_the_state_is_never_indexed_with_a_string() -> None:
    in_drills = (tree for path, tree in sources() if "drills" in path.parts)
    assert [lookup for tree in in_drills for lookup in literal_lookups(tree)] == []


@pytest.mark.parametrize(
    "code", ['state.get("pd-leeder")', 'tape.state["raedy"]', 'history.states.at(3).get(f"stores.{name}.state", "")']
)
def test_a_misspelt_prefix_is_noticed(code: str) -> None:
    assert list(literal_lookups(ast.parse(code))) == [code.replace('"', "'")]


def test_tools_use_only_entries_that_exist() -> None:
    """mypy does not check `tools/`."""
    texts = (path.read_text(encoding="utf-8") for path in (ROOT / "tools").rglob("*.py"))
    used = {name for text in texts for name in re.findall(r"\bkeys\.([A-Z_]+)\b", text)}
    assert used <= vars(keys).keys()
