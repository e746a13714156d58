"""CLI fixtures: `drillyard` has an empty home directory, and `full` shares a cluster per test module."""

from __future__ import annotations

from tests.support.shell import drillyard as drillyard
from tests.support.shell import full as full
from tests.support.shell import full_deployment as full_deployment
