"""Sample findings for tests of the interfaces that show them."""

from drillyard.health.findings.finding import ClusterFinding, Severity
from drillyard.health.report import Problem, ReportOutcome

SLOW = ClusterFinding(
    "slow-disk", Severity.WARNING, ("tikv0",), "syncs take 300 ms", "100 ms", "curl tikv0", "replace it"
)
SILENT = ClusterFinding("not-serving", Severity.CRITICAL, ("tikv1",), "tikv1 is silent", "", "", "restart tikv1")
# A more specific explanation of the same failed health check.
CUT_OFF = ClusterFinding(
    "partition", Severity.CRITICAL, ("tikv1",), "tikv1 is cut off", "2 s", "ping tikv1", "open the port"
)
FAILED_CHECK = Problem(
    ReportOutcome.NOT_READY,
    "x is not healthy: tikv1 is silent",
    cause=SILENT.as_cause(),
    next_command="drillyard logs tikv1",
)
