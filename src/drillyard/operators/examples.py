"""The example agents that `drillyard render agent` prints.

The files in `example_agents/` are links to the programs in the repository's `examples/`, and a build replaces each link
with its target. They do not end in `.py`, because they are programs to copy and not modules to import.
"""

from __future__ import annotations

from pathlib import Path

from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.inputs.records import suggest

_FOLDER = Path(__file__).with_name("example_agents")


def read_example_agent(name: str) -> str:
    """Return the source code of an example agent. Raises Misuse if the name is unknown."""
    files = {path.stem: path for path in sorted(_FOLDER.glob("*.txt"))}
    if name not in files:
        raise Misuse(f"unknown example agent {short_repr(name)}", suggest(name, files))
    return files[name].read_text(encoding="utf-8")
