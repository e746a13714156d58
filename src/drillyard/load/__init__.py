"""Load on a cluster, and a verdict on its data: YCSB's workloads, and a bank for transactions.

plan.py: what is wanted   process.py: its process   control.py: the same from Python
properties, operations, distributions, records: PURE, YCSB   bank, registers: PURE, who judges   history, verdict: files
"""

from drillyard import released
from drillyard.load.control import Line, LoadFailed, LoadResult, RunningLoad, running
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import BadPlan

__all__ = ["BadPlan", "Line", "LoadFailed", "LoadPlan", "LoadResult", "RunningLoad", "running"]


released.add_old_names(globals())
