"""Protocols that runtimes implement. The record types that they return are in `model.deployment`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from drillyard.model.deployment import DEFAULT_NAME, Deployment, LogTail, MemberEvent, Operation, StopReport
from drillyard.model.links import Conditions, LinkDirection, LinkStats
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Config, Role, Topology

if TYPE_CHECKING:
    import asyncio

    from drillyard.runtimes.data_dirs import DirectoryUsage

T = TypeVar("T")

TIMEOUT_S = 60.0

Notify = Callable[[str], None]  # receives progress messages and notices for the user
# Identifies one run of a member's process, from start to exit. The mapping is JSON-serialisable, and its "member" key
# holds the member's name.
Run = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class ContainerImages:
    """The requested container images. None selects the previously used image, or the default."""

    pd: str | None = None
    tikv: str | None = None

    @classmethod
    def of_version(cls, version: str | None) -> ContainerImages:
        """Return the vendor's images with this tag."""
        return cls(f"pingcap/pd:{version}", f"pingcap/tikv:{version}") if version else cls()


@dataclass(frozen=True, slots=True)
class UpRequest:
    """A request to start a cluster. Omitted fields keep their stored values or use the defaults."""

    name: str = DEFAULT_NAME
    topology: Topology | None = None
    pd_binary: str | None = None
    tikv_binary: str | None = None
    timeout_s: float = TIMEOUT_S
    runtime: str | None = None
    images: ContainerImages | None = None
    port: int | None = None  # client port of the first PD
    relays: bool = False  # put relays in front of real servers, for network faults and slow disks
    context: str | None = None  # Kubernetes context
    hides_host: bool = False  # local members report `emulator.host.standard_host` instead of this machine
    namespace: str | None = None  # an existing Kubernetes namespace to run in
    version: str | None = None  # the vendor's release to run; container runtimes read it from `images` instead


@dataclass(frozen=True, slots=True)
class AttachRequest:
    """A request to attach an external cluster. Without `pd`, it updates the permissions of an attached cluster."""

    name: str
    pd: tuple[str, ...] = ()
    tls_paths: tuple[str, str, str] | None = None  # CA, certificate, private key
    may_write: bool = False
    may_act: bool = False
    address_map: tuple[tuple[str, str], ...] = ()  # pairs of an advertised address or host and a reachable one


class StoredPlan(Protocol):
    """A cluster's persistent configuration, which is kept while the cluster is down."""

    @property
    def name(self) -> str: ...

    @property
    def directory(self) -> Path: ...

    @property
    def topology(self) -> Topology:
        """The topology, with all ports assigned."""

    @property
    def reserved_ports(self) -> dict[int, str]:
        """The host ports that the cluster reserves, as a mapping from port to member name."""


class MemberRoute:
    """Translates member addresses to addresses that this machine can connect to.

    The base class leaves them unchanged.
    """

    words = ""  # describes the route to the user; empty for a direct connection

    def resolve_address(self, address: str) -> str:
        """Return the host:port to connect to for `address`. Raises OSError if there is currently no route."""
        return address

    def refresh(self, deployment: Deployment) -> None:
        """Refresh the routes, because a restarted container may have a new address."""

    def intact_network_version(self) -> int | None:
        """Return a number for the current state of the links between members, or None if a link may be faulty.

        Equal numbers mean that the links are in the same state. Only a simulated network can guarantee this.
        """
        return None


class Runtime(Protocol):
    """Starts, stops and inspects clusters. Clusters and members are identified by name, not by long-lived handles."""

    def load_plan(self, name: str) -> StoredPlan | None:
        """Return the stored plan, or None if the cluster does not exist. Raises PlanUnreadable if it is corrupt."""

    async def prepare(self, request: UpRequest) -> StoredPlan:
        """Load or create the cluster's plan. Raises Misuse for options that this runtime does not support."""

    async def start(self, plan: Any, notify: Notify) -> Deployment:
        """Start the members that do not have to wait for PD. `plan` is the result of `prepare`."""

    async def deployment(self, name: str) -> Deployment: ...

    async def start_remaining(self, name: str) -> None:
        """Start the members that were waiting for PD to serve timestamps."""

    async def operate_member(self, name: str, member: str, operation: Operation) -> DeployedMember:
        """Apply an operation, such as stop or pause, to a member and return the member's new state.

        Raises WrongState if the operation is not valid in the member's current state.
        """

    async def stop(self, name: str, *, delete_data: bool = False) -> StopReport: ...

    def watch(self, name: str) -> AsyncIterator[MemberEvent]: ...

    async def log_tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        """Return the last lines of each of a member's logs, ending with the most recently written log.

        To get the lines leading up to an earlier exit, pass the time of the exit as `ended_at`. A runtime that cannot
        separate those lines from later output ignores this argument.
        """

    def follow_logs(self, name: str, member: str | None) -> AsyncIterator[tuple[str, str]]:
        """Yield (member, line) for each new log line from one member, or from all members if `member` is None."""

    async def diagnostics(self, name: str) -> Mapping[str, bytes]:
        """Return the runtime's files for an evidence bundle, keyed by relative path. Their size is capped."""

    def open_route(self, deployment: Deployment) -> AbstractAsyncContextManager[MemberRoute]:
        """Provide a route to the members for the duration of the block, starting a relay if necessary."""

    async def direct_route(self, deployment: Deployment) -> MemberRoute | None:
        """Return a route that needs no relay, or None if the members are not directly reachable."""

    async def prepare_faults(self) -> None:
        """Download anything that `LinkControl`, `DiskControl` and `ProcessControl.stutter` need.

        The first call can be slow.
        """

    def process_control(self, name: str) -> ProcessControl: ...

    def link_control(self, name: str) -> LinkControl:
        """Return the cluster's network fault interface. Every call returns the same object."""

    def disk_control(self, name: str) -> DiskControl: ...

    def stray_processes(self, name: str) -> StrayProcesses:
        """Return an object that starts and stops stray processes, which block a member's port.

        Raises NotSupported unless the members have `Ability.HOST`.
        """

    def clock_control(self, name: str) -> ClockControl:
        """Return the clock fault interface. Raises NotSupported unless members can have `Ability.CLOCK`."""

    async def has_data(self, name: str) -> bool:
        """True if the cluster has data from an earlier start."""

    def resizer(self, name: str) -> ClusterResizer:
        """Return an object that adds and removes members. Raises NotSupported if the cluster cannot be resized."""


class SupportsAdopt(Protocol):
    async def adopt(self, project: str, name: str) -> Deployment:
        """Register a cluster that another program started, under the given name."""


class SupportsAttach(Protocol):
    async def attach(self, request: AttachRequest) -> None:
        """Attach an external cluster. Raises Misuse for an invalid request, or NotServed if no PD responds."""


class SupportsKubeContexts(SupportsAttach, Protocol):
    """A runtime whose members run in a Kubernetes context.

    The runtime's stored plans have an `is_attached` attribute, which marks externally managed clusters. The `attach`
    method sets Drillyard's permissions on such a cluster.
    """

    async def adopt_pods(
        self,
        cluster: str,
        name: str,
        context: str | None,
        namespace: str | None,
        tls_paths: tuple[str, str, str] | None,
    ) -> None:
        """Register a cluster that TiDB Operator or kubectl manages, under the given name."""

    def forward(self, deployment: Deployment) -> AbstractAsyncContextManager[MemberRoute]:
        """Forward the members' ports to this machine for the duration of the block.

        The local addresses are listed in `ContainerNetwork.hosts`.
        """


class VirtualTime(Protocol):
    """A runtime with a simulated clock, used for one trial.

    Its clusters can be reached only by code that runs on the simulation's event loop.
    """

    @property
    def home(self) -> Path:
        """The simulation's private Drillyard home directory."""

    @property
    def runtime(self) -> Runtime: ...

    def monotonic(self) -> float: ...

    async def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` in virtual time, then cancel any remaining tasks. Call this once, from the real event loop."""

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """Schedule another coroutine while `run` is in progress.

        The returned future belongs to the real event loop, and is cancelled if `run` finishes first.
        """

    def stop_clock(self) -> None:
        """Suspend the simulation after the current loop iteration, until `start_clock` is called."""

    def start_clock(self) -> None: ...


class RunState(Enum):
    RUNNING = "running"
    PAUSED = "paused"
    OVER = "over"


class ProcessControl(Protocol):
    """Kills, pauses and resumes members' processes, for fault injection.

    Each operation targets a `Run`, which identifies one process from start to exit. If the member has restarted, the
    new process is not affected. The operations are not recorded as user requests, so the runtime sees them as crashes
    or hangs.
    """

    poll_s: float  # minimum interval for continuous polling of the cluster's state

    def current_run(self, member: DeployedMember) -> Run:
        """Return the `Run` that identifies the member's current process."""

    def describe_run(self, run: Run) -> str:
        """Describe the process for use in messages, for example "process 4711"."""

    def state(self, deployment: Deployment, run: Run) -> RunState: ...

    async def send(self, deployment: Deployment, run: Run, operation: Operation) -> bool:
        """Kill, pause or resume the process that `run` identifies. Return False if it has already exited."""

    async def power_off(self, deployment: Deployment, run: Run) -> bool:
        """Kill the process, and if the runtime can, silence its host until the member next starts.

        Return False if the process has already exited.
        """

    async def stutter(self, run: Run, stop_s: float, run_s: float) -> None:
        """Repeatedly stop and resume the process until it exits or this call is cancelled.

        Requires `Ability.STUTTER`.
        """

    async def stopped_fraction(self, run: Run) -> float:
        """Return the measured fraction of time, from 0 to 1, for which `stutter` keeps the process stopped."""


class LinkControl(Protocol):
    """Injects network faults between members, and between members and clients. Requires `Ability.LINK_RULES`."""

    @property
    def lock(self) -> AbstractAsyncContextManager[None]:
        """The lock for updating link conditions. Acquire it before reading them, and hold it until `apply` returns."""

    async def apply(self, deployment: Deployment, conditions: Conditions, *, is_all: bool = False) -> bool:
        """Replace the network conditions, such as delay or packet loss, on all links.

        Return False if earlier conditions may still be in effect.

        Call this about once a second. Conditions expire if they are not renewed or if this process exits, and a
        member loses its conditions when it restarts. `is_all` forces a full update, regardless of what was sent
        before.
        """

    async def measure(self, deployment: Deployment, ways: Collection[LinkDirection]) -> LinkStats: ...


class DiskControl(Protocol):
    """Injects disk faults: simulated space limits (`Ability.SPACE_LIMIT`) and slow fsync (`Ability.SYNC_DELAY`)."""

    async def limit_space(self, member: DeployedMember, limit_bytes: int, capacity_bytes: int) -> None:
        """Leave the store only `limit_bytes` of its capacity for data, without filling the real disk."""

    async def renew_space_limit(self, member: DeployedMember, limit_bytes: int) -> bool:
        """Renew the member's disk space limit. Return False if the limit has been removed.

        Call this about once a second, or the limit may expire.
        """

    async def remove_space_limit(self, member: DeployedMember, *, is_repair: bool = False) -> bool:
        """Remove the member's disk space limit. Return False if the limit may still be in effect.

        A store takes up to a minute to notice. Unless this `is_repair`, a runtime may make it notice sooner.
        """

    async def sync_delay_obstacle(self, member: DeployedMember) -> str:
        """Return why this host cannot delay the fsyncs of a running member that has the ability, or "" if it can."""

    async def delay_syncs(self, member: DeployedMember, delay_ms: float) -> float:
        """Add `delay_ms` to every fsync of a running member. The delay expires unless renewed about once a second.

        Return how long a delayed fsync took, in milliseconds. If that fsync has not finished, return the time elapsed
        so far.
        """

    async def remove_sync_delay(self, member: DeployedMember) -> bool:
        """Remove the fsync delay. Return False if it may still be in effect."""

    def directory_usage(self, directory: Path) -> DirectoryUsage:
        """Return the disk usage of a local member's data directory. This call may block."""


class ClockControl(Protocol):
    async def shift(self, member: DeployedMember, offset_s: float) -> None:
        """Move a running PD's clock ahead by `offset_s`. The offset expires unless renewed about once a second."""


class StrayProcesses(Protocol):
    """Manages stray processes, which occupy a member's client port and close every connection immediately."""

    async def start(self, member: DeployedMember) -> None:
        """Start a stray process, unless one is already running, and wait until it is listening."""

    def pid_of(self, member: str) -> int | None:
        """Return the PID of the stray process on the member's port, or None if there is none."""

    async def stop(self, member: str) -> None:
        """Stop the stray process, even if the member has been removed."""


class ClusterResizer(Protocol):
    """Adds and removes members of a running cluster. The caller must check with PD that a removal is safe."""

    def exclusive(self) -> AbstractContextManager[None]:
        """Prevent other commands from changing the cluster's members for the duration of the block."""

    def check_growth(self, topology: Topology) -> None:
        """Raise PlanDiffers if the topology is incompatible with the cluster's existing data."""

    async def reset_member(self, member: str, suffix: str) -> str:
        """Reset a stopped member so that it next starts as a new member. Requires `Ability.REPLACE`.

        The member's data directory is renamed by appending `suffix`. Return the directory's new path, or "" if the
        member had no data.
        """

    async def set_data_dir(self, member: str, name: str) -> None:
        """Set the name of the data directory that the member uses from its next start. Requires `Ability.DATA_DIR`."""

    async def configure(self, member: str, config: Config) -> None:
        """Replace the member's own settings, effective from its next start. Requires `Ability.CONFIG_FILE`."""

    async def set_membership_flag(self, member: str, flag: str) -> None:
        """Set a PD's --join or --initial-cluster flag, effective from its next start.

        Requires `Ability.CONFIG_FILE`.
        """

    async def add(self, role: Role, wanted: int) -> None:
        """Scale the role out to `wanted` members, and start the new ones."""

    async def remove(self, member: str) -> None:
        """Stop a member, delete its data and remove it from the plan. Safe to retry after an interruption."""
