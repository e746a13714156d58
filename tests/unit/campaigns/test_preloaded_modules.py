"""Test the modules that the campaign fork server preloads. They are named in strings, which no linter checks."""

from importlib import import_module

import pytest

from drillyard.campaigns.fork_server import CHILD, LAZY_MODULES


@pytest.mark.parametrize("name", [CHILD, *(f"drillyard.{name}" for name in LAZY_MODULES)])
def test_a_preloaded_module_can_be_imported(name):
    assert import_module(name).__name__ == name
