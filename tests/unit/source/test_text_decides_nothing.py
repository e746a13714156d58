"""Checks that no logic depends on human-readable text, so that messages can be reworded safely.

Code must use structured fields instead. The test scans the source for comparisons, searches and regular expressions
applied to message fields, or to variables assigned from them.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[3] / "src" / "drillyard"
# Exempt code, which either has no message fields or parses the output of servers and Docker.
EXEMPT_PATHS = ("emulator", "wire", "clients", "conformance", "runtimes/compose/docker.py")
# Names of attributes that hold human-readable text, on any class.
TEXTS = {
    "text",
    "note",
    "fix",
    "mend",
    "problem",
    "wrong",
    "because",
    "found",
    "lacks",
    "unknown",
    "last_reading",
    "proven",
}
SEARCHES = {"startswith", "endswith", "find", "rfind", "index", "count", "partition", "rpartition", "split"}
EXPRESSIONS = {"search", "match", "fullmatch", "findall", "finditer"}
# Functions that may inspect text, each with the reason.
ALLOWED = {
    "_parse_legacy_note": "version 0.1.0 journals store these facts only in the note",
    "search_logs": "the user searches the text of the servers' logs",
    "is_worded_as": "it compares a colleague's message with the very text from which that was made",
    "record_note": "the ledger writes a note only if it has changed",
}


class TextUseFinder(ast.NodeVisitor):
    """Finds expressions that compare or search human-readable text."""

    def __init__(self) -> None:
        self.found: list[tuple[int, str]] = []
        self._tainted: set[str] = set()

    def is_text(self, node: ast.AST) -> bool:
        if isinstance(node, ast.Attribute):
            return node.attr in TEXTS
        if isinstance(node, ast.Name):
            return node.id in self._tainted
        if isinstance(node, ast.Subscript):
            return self.is_text(node.value)
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            return node.func.attr in ("lower", "strip", "casefold") and self.is_text(node.func.value)
        return False

    def visit_FunctionDef(self, node: ast.FunctionDef | ast.AsyncFunctionDef) -> None:
        if node.name in ALLOWED:
            return
        outer, self._tainted = self._tainted, set(self._tainted)
        self.generic_visit(node)
        self._tainted = outer

    visit_AsyncFunctionDef = visit_FunctionDef  # noqa: N815

    def visit_Assign(self, node: ast.Assign) -> None:
        self._bind(node.targets, node.value)
        self.generic_visit(node)

    def visit_NamedExpr(self, node: ast.NamedExpr) -> None:
        self._bind([node.target], node.value)
        self.generic_visit(node)

    def visit_For(self, node: ast.For) -> None:
        self._bind([node.target], node.iter)
        self.generic_visit(node)

    def visit_comprehension(self, node: ast.comprehension) -> None:
        self._bind([node.target], node.iter)
        self.generic_visit(node)

    def _comprehension(self, node: ast.GeneratorExp | ast.ListComp | ast.SetComp | ast.DictComp) -> None:
        for generator in node.generators:  # visit these first, because the element uses their variables
            self.visit(generator)
        self.generic_visit(node)

    visit_GeneratorExp = visit_ListComp = visit_SetComp = visit_DictComp = _comprehension  # noqa: N815

    def visit_Compare(self, node: ast.Compare) -> None:
        operands = [node.left, *node.comparators]
        is_by_value = any(isinstance(op, ast.Eq | ast.NotEq | ast.In | ast.NotIn) for op in node.ops)
        if is_by_value and any(map(self.is_text, operands)) and not any(map(_is_empty, operands)):
            self._note(node)
        if is_by_value and any(map(_is_sentence, operands)):
            self._note(node)
        self.generic_visit(node)

    def visit_Call(self, node: ast.Call) -> None:
        if isinstance(node.func, ast.Attribute):
            if node.func.attr in SEARCHES and (self.is_text(node.func.value) or any(map(_is_sentence, node.args))):
                self._note(node)
            if node.func.attr in EXPRESSIONS and any(map(self.is_text, node.args)):
                self._note(node)
        self.generic_visit(node)

    def _bind(self, targets: list[ast.expr], value: ast.expr) -> None:
        names = {target.id for target in targets if isinstance(target, ast.Name)}
        self._tainted = self._tainted | names if self.is_text(value) else self._tainted - names

    def _note(self, node: ast.expr) -> None:
        self.found.append((node.lineno, ast.unparse(node)))


def _is_empty(node: ast.AST) -> bool:
    return isinstance(node, ast.Constant) and node.value in ("", None)


def _is_sentence(node: ast.AST) -> bool:
    """True for a string constant with several words. Identifiers and enumerated values contain no spaces."""
    return isinstance(node, ast.Constant) and isinstance(node.value, str) and " " in node.value.strip()


def decisions(source: str) -> list[tuple[int, str]]:
    reader = TextUseFinder()
    reader.visit(ast.parse(source))
    return sorted(set(reader.found))


def sources() -> Iterator[Path]:
    for path in sorted(SOURCE.rglob("*.py")):
        if not path.relative_to(SOURCE).as_posix().startswith(EXEMPT_PATHS):
            yield path


@pytest.mark.parametrize("path", list(sources()), ids=lambda path: path.relative_to(SOURCE).as_posix())
def test_no_logic_depends_on_message_text(path: Path) -> None:
    assert decisions(path.read_text()) == []


@pytest.mark.parametrize(
    "source",
    [
        'short = any("replicas" in lack.text for verdict in verdicts for lack in verdict.lacks)',
        "if all(NOT_ASKED in lack for lack in gate.lacks): pass",
        'tone = "bad" if "unexpected" in entry.text else ""',
        'is_by_docker = "through Docker" in ended.note',
        "def f(end):\n    note = end.note\n    return re.search('lost', note)",
        'is_read = step.startswith("read back")',
        "if one.text == other.text: pass",
        "if margin.unknown == (NO_PD_ANSWERS,): pass",
    ],
)
def test_logic_on_message_text_is_detected(source: str) -> None:
    assert decisions(source)


@pytest.mark.parametrize(
    "source",
    ['told = cause.text if cause.text != "" else "-"', "print(lack.text)", "if lack.kind == other.kind: pass"],
)
def test_other_uses_of_text_are_allowed(source: str) -> None:
    assert decisions(source) == []
