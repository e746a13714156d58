"""Checks that public class names are unique across the package, so that a search finds one definition.

`wire/` is exempt because its message names come from the protocols.
"""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

SOURCE = Path(__file__).parents[3] / "src" / "drillyard"
PROTOCOLS = SOURCE / "wire"


def public_classes(source: str) -> Iterator[str]:
    for node in ast.parse(source).body:
        if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
            yield node.name


def test_public_class_names_are_unique() -> None:
    places = defaultdict(list)
    for path in sorted(SOURCE.rglob("*.py")):
        if PROTOCOLS not in path.parents:
            for name in public_classes(path.read_text()):
                places[name].append(path.relative_to(SOURCE).as_posix())
    assert {name: paths for name, paths in places.items() if len(paths) > 1} == {}
