"""`python -m drillyard` is the command line."""

from __future__ import annotations

from drillyard.cli.main import main

main()
