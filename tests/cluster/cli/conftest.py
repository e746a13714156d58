"""CLI fixtures: `drillyard` has an empty home directory; `small` and `full` share a cluster per test module."""

from __future__ import annotations

from tests.support.shell import drillyard as drillyard
from tests.support.shell import full as full
from tests.support.shell import full_deployment as full_deployment
from tests.support.shell import small as small
from tests.support.shell import small_deployment as small_deployment
