"""Raise this process's limit of open files as far as the system allows."""

from __future__ import annotations

import contextlib
import resource

# macOS reports an infinite hard limit and can refuse it. It takes values up to kern.maxfilesperproc, or up to 10,240.
_FINITE = (1 << 20, 245_760, 122_880, 61_440, 24_576, 10_240, 4096, 1024)


def raise_limit() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == hard:
        return
    is_infinite = hard == resource.RLIM_INFINITY
    for wanted in (hard, *(limit for limit in _FINITE if soft < limit and (is_infinite or limit < hard))):
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return
