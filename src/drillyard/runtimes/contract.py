"""The interface of a runtime. The records that it answers with are in `model.deployment`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from drillyard.model.deployment import DEFAULT_NAME, Deployment, LogTail, MemberEvent, Operation, StopReport
from drillyard.model.links import Conditions, LinkMeasure, Way
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Config, Role, Topology

if TYPE_CHECKING:
    import asyncio

    from drillyard.runtimes.data_dirs import DirectoryUse

T = TypeVar("T")

TIMEOUT_S = 60.0

Notify = Callable[[str], None]  # is called with what takes long or should be known
Run = Mapping[str, Any]  # one run of a member, as JSON; it has the member's name under "member"


@dataclass(frozen=True, slots=True)
class Images:
    """The images that were asked for; None leaves it at what was remembered, or the default."""

    pd: str | None = None
    tikv: str | None = None


@dataclass(frozen=True, slots=True)
class UpRequest:
    """A request to bring up a cluster. A field that is left out keeps its remembered value, or has the default."""

    name: str = DEFAULT_NAME
    topology: Topology | None = None
    pd_binary: str | None = None
    tikv_binary: str | None = None
    timeout_s: float = TIMEOUT_S
    runtime: str | None = None
    images: Images | None = None
    port: int | None = None  # of the first PD, for clients
    relays: bool = False  # real servers get what they need for `Ability.LINK_RULES`
    context: str | None = None  # of Kubernetes


@dataclass(frozen=True, slots=True)
class AttachRequest:
    """A request to remember a cluster that runs elsewhere. Without `pd` it changes the permissions of a known one."""

    name: str
    pd: tuple[str, ...] = ()
    tls_paths: tuple[str, str, str] | None = None  # CA, certificate, private key
    may_write: bool = False
    may_act: bool = False


class StoredPlan(Protocol):
    """What a runtime remembers of a deployment, also while that is down."""

    @property
    def name(self) -> str: ...

    @property
    def directory(self) -> Path: ...

    @property
    def topology(self) -> Topology:
        """Settled: every port is known."""

    @property
    def claims(self) -> dict[int, str]:
        """The ports of this machine that it needs, each with its member."""


class Reach:
    """How this machine reaches the members' addresses. This one: as they are."""

    words = ""  # how, for people; empty when there is nothing to tell

    def dial(self, address: str) -> str:
        """Where to connect for `address`, host:port both; raises OSError when there is no way to it now."""
        return address

    def renew(self, deployment: Deployment) -> None:
        """Take in what changed: a container that was started again may have another address."""


class Runtime(Protocol):
    """The interface of every runtime. Members and deployments are named by strings; nothing here is a handle to
    keep."""

    def remembered(self, name: str) -> StoredPlan | None:
        """None when there is no such deployment. Raises PlanUnreadable."""

    async def prepare(self, request: UpRequest) -> StoredPlan:
        """The plan of an existing deployment, or a new one. Raises Misuse for what this runtime does not take."""

    async def start(self, plan: Any, notify: Notify) -> Deployment:
        """Start what can be started at once. `plan` is what `prepare` returned."""

    async def deployment(self, name: str) -> Deployment: ...

    async def start_rest(self, name: str) -> None:
        """Start the members that were held back until PD grants timestamps."""

    async def act(self, name: str, member: str, operation: Operation) -> DeployedMember:
        """Do it, and return how the member is then. Raises WrongState when the member cannot have it done now."""

    async def stop(self, name: str, *, delete_data: bool = False) -> StopReport: ...

    def watch(self, name: str) -> AsyncIterator[MemberEvent]: ...

    async def tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        """The ends of a member's logs, the one that was written to last at the end. `ended_at` asks for the last words
        of the run that ended then, where the runtime can tell them from those of a later one."""

    def follow(self, name: str, member: str | None) -> AsyncIterator[tuple[str, str]]:
        """(member, line) for every line that is written from now on, of one member or of all."""

    async def diagnostics(self, name: str) -> Mapping[str, bytes]:
        """The runtime's own records of a deployment, for its evidence: relative path -> content, bounded."""

    def reach(self, deployment: Deployment) -> AbstractAsyncContextManager[Reach]:
        """The way to the members for the block. It may start a relay."""

    async def direct_reach(self, deployment: Deployment) -> Reach | None:
        """The way that starts nothing; None when this machine does not reach the members so."""

    async def prepare_faults(self) -> None:
        """Fetch what `MemberLinks`, `Disks` and `Runs.stutter` need. It may take long the first time."""

    def runs(self, name: str) -> Runs: ...

    def links(self, name: str) -> MemberLinks:
        """The same object for each call."""

    def disks(self, name: str) -> Disks: ...

    def strays(self, name: str) -> Strays:
        """Raises NotSupported unless members have `Ability.HOST`."""

    def clocks(self, name: str) -> MemberClocks:
        """Raises NotSupported unless members can have `Ability.CLOCK`."""

    async def has_data(self, name: str) -> bool:
        """Whether members of an earlier start have left data."""

    def resizing(self, name: str) -> Resizing:
        """Raises NotSupported when the members of the deployment cannot be changed."""


class Adopting(Protocol):
    async def adopt(self, project: str, name: str) -> Deployment:
        """Take a cluster that another program started as a deployment of this name."""


class Attaching(Protocol):
    async def attach(self, request: AttachRequest) -> None:
        """Raises Misuse, and NotServed when no PD answers."""


class InContexts(Attaching, Protocol):
    """A runtime whose members are elsewhere. Its plans have `is_attached`; `attach` sets the permissions of those."""

    async def adopt_pods(self, cluster: str, name: str, context: str | None, namespace: str) -> None:
        """Take a cluster of TiDB Operator as a deployment of this name."""

    def forward(self, deployment: Deployment) -> AbstractAsyncContextManager[Reach]:
        """For the block, this machine has the members' addresses at `Network.hosts`."""


class VirtualTime(Protocol):
    """A runtime with a clock of its own, for one trial. Its clusters are reached only by code that runs on its loop."""

    @property
    def home(self) -> Path:
        """Its own."""

    @property
    def runtime(self) -> Runtime: ...

    def monotonic(self) -> float: ...

    async def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Do the work on virtual time, and end all that is left. Call it once, on the real loop."""

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """More work, during `run`. The future is the real loop's; it is cancelled if `run` ends first."""

    def stop_clock(self) -> None:
        """Nothing happens after the present turn of the loop, until `start_clock`."""

    def start_clock(self) -> None: ...


class RunState(Enum):
    RUNNING = "running"
    PAUSED = "paused"
    OVER = "over"


class Runs(Protocol):
    """Single runs of members, for faults. A run is never mistaken for a later run of the same member. What is done here
    is not recorded as requested: the runtime sees what it sees of a member that ends or stops by itself."""

    poll_s: float  # the least time between two looks at a deployment that are repeated without end

    def of(self, member: DeployedMember) -> Run:
        """The present run."""

    def title(self, run: Run) -> str:
        """Such as "process 4711"."""

    def state(self, deployment: Deployment, run: Run) -> RunState: ...

    async def send(self, deployment: Deployment, run: Run, operation: Operation) -> bool:
        """Kill, pause or resume it. False: it was over."""

    async def stutter(self, run: Run, stop_s: float, run_s: float) -> None:
        """Stop and continue it in turn, until it is over or this is cancelled. Needs `Ability.STUTTER`."""

    async def stopped_share(self, run: Run) -> float:
        """For how much of the time it is stopped while it stutters, as measured: from 0 to 1."""


class MemberLinks(Protocol):
    """The network between the members of one deployment, and to their clients. Needs `Ability.LINK_RULES`."""

    @property
    def lock(self) -> AbstractAsyncContextManager[None]:
        """Hold it from reading the conditions until they are applied."""

    async def apply(self, deployment: Deployment, conditions: Conditions, *, is_all: bool = False) -> bool:
        """In the place of all conditions before. Call it again about every second: conditions end when nobody does or
        this process ends, and a member that starts has none. `is_all` does not rely on what was sent before. False:
        older conditions may be left."""

    async def measure(self, deployment: Deployment, ways: Collection[Way]) -> LinkMeasure: ...


class Disks(Protocol):
    """The space that stores find, without filling a disk (`Ability.SPACE_LIMIT`), and how long members' syncs take
    (`Ability.SYNC_DELAY`)."""

    async def limit(self, member: DeployedMember, limit_bytes: int, capacity_bytes: int) -> None:
        """Of its capacity the store has only `limit_bytes` for its data."""

    async def renew(self, member: DeployedMember, limit_bytes: int) -> bool:
        """Call it about every second, or the limit may end. False: somebody has removed it."""

    async def free(self, member: DeployedMember) -> bool:
        """Remove the limit. False: it may be left."""

    async def delay_syncs(self, member: DeployedMember, delay_ms: float) -> float:
        """Each sync of a running member takes so much longer. Call it about every second, or the delay ends. Returns
        how long one sync took since then, or has taken so far, in ms."""

    async def end_delay(self, member: DeployedMember) -> bool:
        """False: it may be left."""

    def use_of(self, directory: Path) -> DirectoryUse:
        """Of a data directory of a member that has `files`. It may block."""


class MemberClocks(Protocol):
    async def shift(self, member: DeployedMember, offset_s: float) -> None:
        """The clock of a running PD is so far ahead. Call it about every second, or that ends."""


class Strays(Protocol):
    """A process on a member's host that is no member, and listens on that member's client address. It closes each
    connection at once."""

    async def start(self, member: DeployedMember) -> None:
        """Returns when it listens. Nothing is done if it runs."""

    def pid_of(self, member: str) -> int | None:
        """None unless it runs."""

    async def end(self, member: str) -> None:
        """Also that of a member which is gone."""


class Resizing(Protocol):
    """Adds members to a running deployment, and removes them. It does not ask PD whether a member may go."""

    def alone(self) -> AbstractContextManager[None]:
        """For the length of the block, nobody else changes the deployment's members."""

    def check_growth(self, topology: Topology) -> None:
        """Raises PlanDiffers when the members of this topology do not fit the deployment's data."""

    async def renew(self, member: str, suffix: str) -> str:
        """Have a member that has ended start as a new one. Its data is moved aside, to a name with this suffix; the
        result says where, and is empty if it had none. Needs `Ability.REPLACE`."""

    async def set_data_dir(self, member: str, name: str) -> None:
        """From its next start on, the member has the directory of this name (`data_dirs`). Needs `Ability.DATA_DIR`."""

    async def configure(self, member: str, config: Config) -> None:
        """From its next start on, these are the member's own settings. Needs `Ability.CONFIG_FILE`."""

    async def set_membership(self, member: str, flag: str) -> None:
        """From its next start on, a PD finds its group by this flag. Needs `Ability.CONFIG_FILE`."""

    async def add(self, role: Role, wanted: int) -> None:
        """Have as many members of the role as are wanted, and start those that never ran."""

    async def remove(self, member: str) -> None:
        """Stop a member, delete its data and forget it. Can be repeated after an interruption."""
