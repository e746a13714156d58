"""Load generator: runs YCSB workloads or bank transfers against a cluster, then checks for lost or wrong data.

Describe the load with a `LoadPlan` and start it with `running`. The load runs in a subprocess and records every
operation in a history file, which is checked for consistency at the end.
"""

from drillyard import compat
from drillyard.load.control import Line, LoadFailed, LoadResult, RunningLoad, running
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import BadPlan

__all__ = ["BadPlan", "Line", "LoadFailed", "LoadPlan", "LoadResult", "RunningLoad", "running"]


compat.add_old_names(globals())
