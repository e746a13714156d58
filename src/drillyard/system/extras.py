"""Advice on installing an optional extra."""

from __future__ import annotations

import re
import shlex
import sys
from importlib import metadata
from importlib.util import find_spec


def advise_installing(extra: str) -> str:
    """Return the fix for a missing extra: a command that installs its packages into the running environment.

    The command names the packages themselves. Drillyard is in no package index, and the checkout, wheel or Git URL that
    it was installed from may no longer be at hand.
    """
    if not (requirements := _requirements_of(extra)):
        return f"install Drillyard again with its `{extra}` extra"
    python = sys.executable
    installer = [python, "-m", "pip", "install"] if find_spec("pip") else ["uv", "pip", "install", "--python", python]
    return f"install the `{extra}` extra with: {shlex.join([*installer, *requirements])}"


def _requirements_of(extra: str) -> list[str]:
    try:
        declared = metadata.requires("drillyard") or []
    except metadata.PackageNotFoundError:  # the package was copied, not installed
        return []
    marker = re.compile(rf"""extra == ['"]{re.escape(extra)}['"]""")
    return [line.partition(";")[0].strip() for line in declared if marker.search(line)]
