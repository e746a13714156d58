"""Immutable records that describe an evidence bundle. The HTML report is rendered from them.

External text (logs, response bodies, Docker output) is already redacted and truncated when it is stored here.
Drillyard's own records are redacted when they are written or rendered.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from drillyard.health.causes.cause import Cause
from drillyard.health.findings.finding import ClusterFinding
from drillyard.health.report import ClusterStatus, Problem, Report, TimelineEntry
from drillyard.model.deployment import Deployment
from drillyard.model.observation import Reading


@dataclass(frozen=True, slots=True)
class BundleSubject:
    """The cluster that an evidence bundle describes, and the reason for saving the bundle.

    The `trouble` field is used only if `report` is None.
    """

    reason: str
    deployment: Deployment
    picture: ClusterStatus | None = None
    report: Report | None = None
    timeline: tuple[TimelineEntry, ...] = ()
    trouble: Problem | None = None
    findings: tuple[ClusterFinding, ...] | None = None  # None if they were not collected
    searches_logs: bool = False  # make attached members scan their logs; only for a bundle that was asked for

    @property
    def problem(self) -> Problem | None:
        return self.report.trouble if self.report is not None else self.trouble


@dataclass(frozen=True, slots=True)
class PdHttpResponse:
    """A PD member's response to one HTTP request: the status and body, or the reason the request failed."""

    path: str
    status: int = 0
    body: str = ""
    failure: str = ""


@dataclass(frozen=True, slots=True)
class HostDiskUsage:
    """Total and free space, in bytes, of the file system that contains `directory`."""

    directory: str
    total: int
    free: int


@dataclass(frozen=True, slots=True)
class HostFacts:
    """Information about the host when the bundle was saved.

    Sizes are in bytes, and unavailable values are 0 or empty.
    """

    kernel: str = ""
    system: str = ""
    cpus: int = 0
    usable_cpus: int = 0  # CPUs available to this process; a container or cpuset may restrict them
    load: tuple[float, ...] = ()
    memory: int = 0
    memory_available: int = 0
    swap_used: int = 0
    open_files: str = ""  # this process's soft and hard limits
    uptime_s: float = 0.0
    timezone: str = ""
    disks: tuple[HostDiskUsage, ...] = ()


@dataclass(frozen=True, slots=True)
class BundleFile:
    """A file in the bundle. `cut` is the number of bytes removed by truncation."""

    path: str
    size: int
    cut: int = 0


@dataclass(frozen=True, slots=True)
class BundleContents:
    """All the data that the HTML report displays."""

    subject: BundleSubject
    at: float
    texts: Mapping[str, str]  # the runtime's diagnostic files: path in the bundle -> text
    pd: Mapping[str, tuple[PdHttpResponse, ...]] = field(default_factory=dict)
    causes: Mapping[str, Cause] = field(default_factory=dict)  # member name -> cause of its exit, if known
    versions: Mapping[str, str] = field(default_factory=dict)  # drillyard, Python, Docker: name -> version
    host: HostFacts = HostFacts()
    kept: tuple[BundleFile, ...] = ()
    redacted: int = 0

    @property
    def deployment(self) -> Deployment:
        return self.subject.deployment

    def logs_of(self, member: str) -> dict[str, str]:
        """Return the text of a member's logs, keyed by their paths in the bundle."""
        names = (f"logs/{member}.log", f"logs/{member}.out")
        return {name: self.texts[name] for name in names if name in self.texts}

    @property
    def readings(self) -> tuple[Reading, ...]:
        return self.subject.picture.observation.readings if self.subject.picture is not None else ()
