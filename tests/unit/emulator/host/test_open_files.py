"""Test raising a member's open-files limit, with fake rlimit calls."""

import resource

import pytest

from drillyard.system.environment import raise_open_files_limit

INFINITE = resource.RLIM_INFINITY


@pytest.mark.parametrize(
    ("soft", "hard", "kernel", "expected"),
    [
        (1024, 524_288, 1 << 20, 524_288),  # Linux
        (256, INFINITE, 61_440, 61_440),  # macOS
        (256, INFINITE, 12_000, 10_240),
        (50_000, INFINITE, 50_000, 50_000),  # never lowered
    ],
)
def test_the_limit_is_raised_as_far_as_the_kernel_allows(monkeypatch, soft, hard, kernel, expected):
    limits = [(soft, hard)]

    def setrlimit(_, wanted):
        if wanted[0] == INFINITE or wanted[0] > kernel:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(wanted)

    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", setrlimit)
    raise_open_files_limit()
    assert limits[-1] == (expected, hard)
