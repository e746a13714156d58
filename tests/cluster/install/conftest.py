"""Skip collecting the example test if `tikv_client` is missing, because it is not available on every platform."""

from __future__ import annotations

import importlib.util

collect_ignore = [] if importlib.util.find_spec("tikv_client") else ["test_example.py"]
