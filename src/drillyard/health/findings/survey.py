"""`Survey`, the input to the rules: everything that an operator could read about a cluster.

A fact that could not be read keeps its default value, and no default triggers a rule.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from drillyard.health.causes.cause import Cause
from drillyard.health.findings.metrics import IS_ETCD_LEADER, NO_METRICS, MetricWindow
from drillyard.health.previous_runs import PreviousRun
from drillyard.health.restarts import RestartState
from drillyard.model.machine import UNKNOWN_MACHINE, MachineFacts
from drillyard.model.topology import Role


@dataclass(frozen=True, slots=True)
class StoreRecord:
    """What PD reports about a store. `used` and `free` are fractions of the capacity."""

    store_id: int = 0
    state: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    leaders: int = 0
    replicas: int = 0
    leader_score: float = 0.0  # PD's balancing tries to make the stores' scores equal
    region_score: float = 0.0
    uptime_s: float = 0.0
    leader_weight: float = 1.0
    region_weight: float = 1.0
    slow_score: int = 1
    used: float = 0.0
    free: float = 1.0
    is_low_on_space: bool = False
    has_few_regions: bool = False  # so few that PD counts the store as roomy, whatever fraction is free
    has_room_to_grow: bool = False  # as on a large disk that other programs share
    is_evicted: bool = False  # its leaders were evicted on request, not automatically by PD
    last_heartbeat: float = 0.0


@dataclass(frozen=True, slots=True)
class SurveyedHost:
    """What a member's host shows. None of it is known on an attached cluster."""

    is_down: bool = False
    rejected_store_id: int | None = None  # PD refused to register this ID at the member's address
    other_data_dirs: tuple[str, ...] = ()  # non-empty directories that may hold the member's old data
    is_loading: bool = False  # according to its log, the store is still loading its regions


@dataclass(frozen=True, slots=True)
class SurveyedMember:
    name: str
    role: Role = Role.TIKV
    address: str = ""
    url: str = ""  # of its HTTP API
    is_active: bool = True  # running and not paused
    restart: RestartState = RestartState.NONE
    is_unread: bool = False  # it is active, but did not send its metrics
    tls_paths: tuple[str, ...] = ()  # CA, certificate, private key
    version: str = ""
    store: StoreRecord = StoreRecord()
    host: SurveyedHost = SurveyedHost()
    metrics: MetricWindow = NO_METRICS
    settings: Mapping[str, Any] = field(default_factory=dict)
    clock_offset_s: float | None = None  # from this machine's clock
    # To other members, and to this machine under the name "clients". None means that there was no response.
    round_trips_s: Mapping[str, float | None] = field(default_factory=dict)
    started_at: float = 0.0
    previous_run: PreviousRun | None = None  # looked up only after a recent start
    machine: MachineFacts = UNKNOWN_MACHINE  # read only where a rule needs it; see `needs_machine_facts`

    @property
    def is_up(self) -> bool:
        return self.is_active and self.store.state == "Up"

    def tls_options(self, names: tuple[str, ...] = ("--cacert", "--cert", "--key")) -> str:
        """Format the certificate options of a command. The default names suit curl, pd-ctl and etcdctl."""
        return "".join(f" {name} {shlex.quote(path)}" for name, path in zip(names, self.tls_paths, strict=False))

    def curl(self, path: str, options: str = "-s") -> str:
        return f"curl {options}{self.tls_options()} {shlex.quote(self.url + path)}"

    def tikv_ctl(self, arguments: str) -> str:
        options = self.tls_options(("--ca-path", "--cert-path", "--key-path"))
        return f"tikv-ctl{options} --host {shlex.quote(self.address)} {arguments}"

    def metrics_command(self, metric: str) -> str:
        return f"{self.curl('/metrics')} | grep {metric}"


@dataclass(frozen=True, slots=True)
class SurveyedTransaction:
    age_s: float
    ttl_s: float  # of the primary lock, counted from the transaction's start
    is_renewed: bool  # the client has extended the TTL
    key: bytes = b""  # of one of its locks, in TiKV's encoding
    store_id: int = 0  # the leader of that key's region


@dataclass(frozen=True, slots=True)
class SurveyedJob:
    """An application's results over the last 30 s."""

    name: str
    succeeded: int = 0
    failed: int = 0
    latest_error: str = ""


@dataclass(frozen=True, slots=True)
class RegionTraffic:
    region_id: int
    size: int  # bytes since the region's previous heartbeat
    leader_store_id: int = 0


@dataclass(frozen=True, slots=True)
class TemporarySetting:
    """A PD setting that was made with `ttlSecond`, as import and restore tools do. `/config` does not show it."""

    value: float | str
    expires_in_s: float | None = None


@dataclass(frozen=True, slots=True)
class Survey:
    members: tuple[SurveyedMember, ...] = ()
    failed_check: str = ""
    check_causes: tuple[Cause, ...] = ()  # why the health check failed, and why each member exited
    have_checks_passed: bool = False  # False also if they were not run
    settings: Mapping[str, Any] = field(default_factory=dict)  # PD's settings by dotted name
    temporary_settings: Mapping[str, TemporarySetting] | None = None
    denying_label_rules: tuple[str, ...] = ()  # IDs of the region label rules that forbid scheduling
    is_recovering: bool = False  # an online unsafe recovery is running; known after a failed check
    # What PD has lately done. This is read only if the stores are uneven, or a TiFlash store is being removed.
    balancing: tuple[str, ...] = ("leader", "region")
    stalled_store_ids: tuple[int, ...] = ()
    tiflash: Mapping[str, StoreRecord] = field(default_factory=dict)
    schedulers: Mapping[str, bool] | None = None  # name -> whether it is paused
    paused_checkers: tuple[str, ...] = ()
    placement_rules: tuple[Mapping[str, Any], ...] = ()  # those of the group `pd`
    voter_counts: tuple[int, ...] = ()  # the voter counts that placement rules require; known after a failed check
    unread: tuple[str, ...] = ()  # cluster-wide facts that could not be read, such as "locks"
    short_regions: int = 0  # regions with a missing or down replica
    small_regions: int = 0
    region_sizes_mib: Mapping[int, int] = field(default_factory=dict)  # of regions that are due for a split, by ID
    traffic: Mapping[str, tuple[RegionTraffic, ...]] = field(default_factory=dict)  # "write", "read" -> busiest first
    gc_age_s: float | None = None  # of the GC safe point; infinite if it has never advanced
    safe_point_ages_s: Mapping[str, float] = field(default_factory=dict)  # by service
    timestamps_ahead_s: float = 0.0  # of this machine's clock
    transactions: tuple[SurveyedTransaction, ...] = ()
    jobs: tuple[SurveyedJob, ...] = ()
    host_memory_bytes: Mapping[str, int] = field(default_factory=dict)  # by host name, if its caches may be too large
    is_attached: bool = False
    is_tidb: bool = False
    option: str = ""  # selects this cluster in a command, such as " --name prod"
    at: float = 0.0  # when the survey was taken

    @property
    def stores(self) -> list[SurveyedMember]:
        return [member for member in self.members if member.role is Role.TIKV]

    @property
    def pds(self) -> list[SurveyedMember]:
        return [member for member in self.members if member.role is Role.PD]

    @property
    def pd_leader(self) -> SurveyedMember | None:
        """The leader of PD's etcd, which is known even while PD cannot serve."""
        return next((pd for pd in self.pds if pd.metrics.highest(IS_ETCD_LEADER)), None)

    @property
    def any_pd(self) -> SurveyedMember:
        """A PD member to use in commands, active if possible."""
        return max(self.pds, key=lambda pd: pd.is_active, default=SurveyedMember(""))

    def setting_in_effect(self, name: str, default: Any = None) -> Any:
        temporary = (self.temporary_settings or {}).get(name)
        return temporary.value if temporary else self.settings.get(name, default)

    def pd_ctl(self, arguments: str) -> str:
        return f"pd-ctl -u {shlex.quote(self.any_pd.url)}{self.any_pd.tls_options()} {arguments}"

    def etcdctl(self, arguments: str) -> str:
        return f"etcdctl --endpoints {shlex.quote(self.any_pd.url)}{self.any_pd.tls_options()} {arguments}"

    def act(self, action: str, *flags: str, **arguments: object) -> str:
        """Format a `drillyard act` command. Values come from the cluster, so they are quoted for the shell."""
        words = (f"{name}={shlex.quote(str(value))}" for name, value in arguments.items())
        return f"`{' '.join(('drillyard act', action, *words, *flags))}{self.option}`"
