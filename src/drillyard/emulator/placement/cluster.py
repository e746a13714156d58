"""PD's replicated state machine: the state that all PD members share, and the commands that change it.

Commands must be deterministic, so they carry their own timestamps and never read a clock. A rejected command changes
nothing and returns a `Refusal`.

Region metadata only moves forward. An update is rejected if PD already has a newer epoch for the same region or for
an overlapping region. Only unsafe recovery makes PD drop a region without a replacement.

Heartbeat data (`heartbeat_cache`) is not replicated, because only the current leader needs it. For timestamps
(`timestamps`), only the upper bound is replicated. Scheduling decisions are made in `placement`.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterator

from msgspec.structs import replace

from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.errors import NO_SPACE
from drillyard.emulator.placement.etcd.state import EtcdState
from drillyard.emulator.placement.etcd.store import EtcdRange
from drillyard.emulator.placement.etcd_keys import NO_KEYSPACE
from drillyard.emulator.placement.etcd_mirror import (
    MIRRORED_COMMANDS,
    build_records,
    build_write_once_records,
    publish_records,
    publish_timestamp_bound,
    read_uint64,
)
from drillyard.emulator.placement.keyspaces import KeyspaceRefused, Keyspaces
from drillyard.emulator.placement.outcomes import DONE, CommandOutcome, Refusal, refuse
from drillyard.emulator.placement.safe_points import BadSafePoint, SafePoints, ServiceSafePoint
from drillyard.emulator.placement.stores import StoreRecords, parse_version
from drillyard.wire import drillpb, metapb, pdpb

NOT_BOOTSTRAPPED = "cluster is not bootstrapped"
ALREADY_BOOTSTRAPPED = "cluster is already bootstrapped"
DISCONNECTED_AFTER_NS = 20 * 10**9
UNHEALTHY_AFTER_NS = 600 * 10**9


class RegionTree:
    """Region metadata, indexed by id and by key. Regions never overlap, but there may be gaps between them."""

    def __init__(self) -> None:
        self._by_id: dict[int, metapb.Region] = {}
        self._starts: list[bytes] = []
        self._ids: list[int] = []  # region ids, parallel to `_starts`
        self.peers: Counter[int] = Counter()  # store id -> number of peers
        self.version = 0  # increases with every change

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[metapb.Region]:
        """Iterate over the regions in key order."""
        return (self._by_id[region_id] for region_id in self._ids)

    def get(self, region_id: int) -> metapb.Region | None:
        return self._by_id.get(region_id)

    def find(self, key: bytes) -> metapb.Region | None:
        """Return the region that contains `key`, or None."""
        place = bisect_right(self._starts, key) - 1
        if place < 0:
            return None
        region = self._by_id[self._ids[place]]
        return region if not region.end_key or key < region.end_key else None

    def previous_region(self, key: bytes) -> metapb.Region | None:
        """Return the left neighbour of the region that contains `key`, or None."""
        region = self.find(key)
        if region is None or not region.start_key:
            return None
        place = bisect_left(self._starts, region.start_key) - 1
        if place < 0:
            return None
        previous = self._by_id[self._ids[place]]
        return previous if previous.end_key == region.start_key else None

    def next_region(self, region: metapb.Region) -> metapb.Region | None:
        """Return the right neighbour of `region`, or None."""
        if not region.end_key:
            return None
        following = self.find(region.end_key)
        return following if following is not None and following.start_key == region.end_key else None

    def scan(self, start: bytes, end: bytes, limit: int) -> list[metapb.Region]:
        """Return up to `limit` regions that overlap [start, end).

        An empty `end` means no upper bound. A `limit` of 0 or less means no limit.
        """
        first = self.find(start)
        place = bisect_left(self._starts, start if first is None else first.start_key)
        stop = bisect_left(self._starts, end) if end else len(self._starts)
        return [
            self._by_id[region_id] for region_id in self._ids[place : min(stop, place + limit) if limit > 0 else stop]
        ]

    def staleness_error(self, region: metapb.Region) -> str:
        """Return PD's "region is stale" error if the tree has newer metadata, or an empty string otherwise."""
        version = region.region_epoch.version
        newer = [other for other in self.overlapping(region) if other.region_epoch.version > version]
        known = self._by_id.get(region.id)
        if known is not None and is_epoch_older(region.region_epoch, known.region_epoch) and not _is_recreated(region):
            newer.insert(0, known)
        return f"region is stale: region {describe_region(region)} origin {describe_region(newer[0])}" if newer else ""

    def put(self, region: metapb.Region) -> str:
        """Insert or update a region, and remove the regions that it overlaps.

        Return an error message if the region is stale, or an empty string on success.
        """
        if stale := self.staleness_error(region):
            return stale
        for other in self.overlapping(region):
            self._remove(other)
        self.discard(region.id)
        place = bisect_left(self._starts, region.start_key)
        self._starts.insert(place, region.start_key)
        self._ids.insert(place, region.id)
        self._by_id[region.id] = region
        self.version += 1
        self.peers.update(peer.store_id for peer in region.peers)
        return ""

    def discard(self, region_id: int) -> None:
        if (known := self._by_id.get(region_id)) is not None:
            self._remove(known)

    def overlapping(self, region: metapb.Region) -> list[metapb.Region]:
        return [other for other in self.scan(region.start_key, region.end_key, 0) if other.id != region.id]

    def _remove(self, region: metapb.Region) -> None:
        place = bisect_left(self._starts, region.start_key)
        del self._starts[place], self._ids[place], self._by_id[region.id]
        self.version += 1
        self.peers.subtract(peer.store_id for peer in region.peers)


class ClusterState:
    """The state that PD replicates through Raft. Change it only through `apply`."""

    def __init__(self) -> None:
        self.lead = drillpb.PdLead()
        self.members: dict[int, drillpb.PdMember] = {}
        self.removed_members: set[int] = set()
        self.etcd = EtcdState()
        self.stores_version = 0  # increases whenever a store's state or labels may have changed; not replicated
        self._reset_cluster(0)

    def _reset_cluster(self, cluster_id: int) -> None:
        """Reset all the state that belongs to one cluster id."""
        self.cluster_id = cluster_id  # 0 until the first leader assigns it
        self.ids_end = 1
        self.bound_ms = 0
        self.bootstrapped = False
        self.bootstrapped_at_ns = 0
        self.store_records = StoreRecords()
        self.stores = self.store_records.metas
        self.regions = RegionTree()
        self.settings: dict[str, str] = {}
        self.cluster_version = "0.0.0"
        self.priorities: dict[int, int] = {}  # member id -> leader priority

    def apply(self, data: bytes) -> CommandOutcome:
        command = drillpb.PdCommand.FromString(data)
        kind = command.WhichOneof("kind")
        if kind is None:
            return DONE
        if kind in MIRRORED_COMMANDS and kind != "store_beat":
            self.stores_version += 1
        deleted = self._deleted_stores() if kind in MIRRORED_COMMANDS else set()
        outcome: CommandOutcome = getattr(self, f"_{kind}")(getattr(command, kind))
        if kind in MIRRORED_COMMANDS and self.etcd.has_begun:
            self._publish_keys(deleted - {command.put_store.id})
        self.etcd.store.commit()
        return replace(outcome, ticket=command.ticket) if command.ticket else outcome

    # ---- commands ----

    def _lead(self, lead: drillpb.PdLead) -> CommandOutcome:
        """Record a new PD leader, and reserve timestamps for it that are later than all timestamps issued so far.

        While an etcd alarm is active, the command is rejected and PD has no leader for the new term.
        """
        if self.etcd.alarms:
            self.lead = drillpb.PdLead(term=lead.term, reads_keys=self.lead.reads_keys)
            self.etcd.store.delete(EtcdRange.from_request(etcd_keys.leader(self.cluster_id), b""))
            return refuse(NO_SPACE)
        if self.lead.reads_keys:
            self._load_from_etcd(lead)
        self.lead = lead
        self.cluster_id = self.cluster_id or lead.cluster_id
        saved_ms, first = self.bound_ms, max(lead.now_ms, self.bound_ms)
        self._raise_bound_ms(first + lead.window_ms)
        self.ids_end += lead.ids
        if lead.begins_keys and not self.etcd.has_begun:
            self.etcd.store.put(*etcd_keys.DEFAULT_RESOURCE_GROUP)
            self.etcd.store.put(*etcd_keys.RESOURCE_CONTROLLER)
            if self.bootstrapped:
                self.keyspaces.add_default(self.bootstrapped_at_ns // 10**9)
            self.etcd.reset_revisions()
        return CommandOutcome(first, answer=saved_ms)

    def _publish(self, member: drillpb.PdMember) -> CommandOutcome:
        if member.id in self.removed_members:
            return refuse(f"member {member.id} has been removed from the cluster")
        known = self.members.get(member.id)
        if known is not None and known.incarnation != member.incarnation:
            return refuse(f"member {member.id} has already been bootstrapped with another data directory")
        self.members[member.id] = member
        return DONE

    def _remove_member(self, member_id: int) -> CommandOutcome:
        self.members.pop(member_id, None)
        self.priorities.pop(member_id, None)
        self.removed_members.add(member_id)
        return DONE

    def _member_priority(self, wanted: drillpb.PdMemberPriority) -> CommandOutcome:
        self.priorities[wanted.member_id] = wanted.priority
        return DONE

    def _allot_ids(self, count: int) -> CommandOutcome:
        self.ids_end += count
        return CommandOutcome(self.ids_end)

    def _raise_bound_ms(self, bound_ms: int) -> CommandOutcome:
        if self.etcd.alarms:
            return refuse(NO_SPACE)
        self.bound_ms = max(self.bound_ms, bound_ms)
        if self.lead.reads_keys:
            publish_timestamp_bound(self.etcd.store, self.cluster_id, self.bound_ms)
        return CommandOutcome(self.bound_ms)

    def _bootstrap(self, request: drillpb.PdBootstrap) -> CommandOutcome:
        if self.bootstrapped:
            return CommandOutcome(refusal=Refusal(pdpb.ALREADY_BOOTSTRAPPED, ALREADY_BOOTSTRAPPED))
        self.bootstrapped = True
        self.bootstrapped_at_ns = request.now_ns
        self.store_records.upsert(request.store)
        self._update_cluster_version()
        self.keyspaces.add_default(request.now_ns // 10**9)
        self.regions.put(request.region)
        return DONE

    def _put_store(self, store: metapb.Store) -> CommandOutcome:
        if not self.bootstrapped:
            return CommandOutcome(refusal=Refusal(pdpb.NOT_BOOTSTRAPPED, NOT_BOOTSTRAPPED))
        outcome = self.store_records.put(store, self.cluster_version)
        self._update_cluster_version()
        return outcome

    def _store_beat(self, beat: drillpb.PdStoreBeat) -> CommandOutcome:
        return self.store_records.record_heartbeat(beat.store_id, beat.at_ns)

    def _remove_store(self, removal: drillpb.PdStoreRemoval) -> CommandOutcome:
        return self.store_records.remove(removal)

    def _raise_store(self, store_id: int) -> CommandOutcome:
        return self.store_records.cancel_removal(store_id)

    def _bury_store(self, store_id: int) -> CommandOutcome:
        outcome = self.store_records.tombstone(store_id, self.regions.peers[store_id])
        self._update_cluster_version()
        return outcome

    def _bury_failed_store(self, store_id: int) -> CommandOutcome:
        outcome = self.store_records.force_tombstone(store_id)
        self._update_cluster_version()
        return outcome

    def _forget_store(self, store_id: int) -> CommandOutcome:
        return self.store_records.delete_tombstone(store_id, self.regions.peers[store_id])

    def _label_store(self, wanted: drillpb.PdStoreLabels) -> CommandOutcome:
        return self.store_records.set_labels(wanted)

    def _weigh_store(self, wanted: drillpb.PdStoreWeight) -> CommandOutcome:
        return self.store_records.set_weight(wanted)

    def _limit_store(self, wanted: drillpb.PdStoreLimit) -> CommandOutcome:
        return self.store_records.set_limit(wanted)

    def _cluster_version(self, version: str) -> CommandOutcome:
        self.cluster_version = version
        return DONE

    def _update_cluster_version(self) -> None:
        """Raise the cluster version to the lowest store version. PD never lowers the cluster version by itself."""
        lowest, text = self.store_records.lowest_version()
        if lowest > (parse_version(self.cluster_version) or (0, 0, 0)):
            self.cluster_version = text.removeprefix("v")

    def _put_region(self, region: metapb.Region) -> CommandOutcome:
        covered = tuple(other.id for other in self.regions.overlapping(region))
        stale = self.regions.put(region)
        return refuse(stale) if stale else CommandOutcome(covered=covered)

    def _forget_region(self, region_id: int) -> CommandOutcome:
        self.regions.discard(region_id)
        return DONE

    def _safe_point(self, target: int) -> CommandOutcome:
        return CommandOutcome(self.safe_points().update_gc_safe_point(target))

    def _service_safe_point(self, wanted: drillpb.PdServiceSafePoint) -> CommandOutcome:
        lowest = self.safe_points().update_service(ServiceSafePoint.from_message(wanted), wanted.now_s)
        return CommandOutcome(lowest.safe_point, answer=lowest)

    def _remove_service_safe_point(self, service_id: str) -> CommandOutcome:
        self.safe_points().remove_service(service_id)
        return DONE

    def _keyspace(self, command: drillpb.PdKeyspaceCommand) -> CommandOutcome:
        try:
            return CommandOutcome(answer=self.keyspaces.apply(command))
        except KeyspaceRefused as error:
            return refuse(str(error))

    def _gc(self, command: drillpb.PdGcCommand) -> CommandOutcome:
        try:
            return CommandOutcome(answer=self.safe_points(command.keyspace_id).apply(command))
        except BadSafePoint as error:
            return refuse(str(error))

    def _setting(self, setting: drillpb.PdSetting) -> CommandOutcome:
        self.settings[setting.key] = setting.value
        return DONE

    def _first_settings(self, first: drillpb.PdSettings) -> CommandOutcome:
        """Store the initial settings, which from then on override the members' configuration files."""
        for setting in first.settings:
            self.settings.setdefault(setting.key, setting.value)
        return DONE

    def _etcd(self, command: drillpb.EtcdCommand) -> CommandOutcome:
        """Apply an etcd command.

        An etcd client may overwrite the keys that hold PD's upper bounds for ids and timestamps. The new value takes
        effect after the leader has used up the range that it already reserved.
        """
        store = self.etcd.store
        keys = etcd_keys.alloc_id(self.cluster_id), etcd_keys.timestamp(self.cluster_id)
        before = [store.get(key) for key in keys]
        answer = self.etcd.apply(command)
        if self.lead.reads_keys and before != [store.get(key) for key in keys]:
            self._load_id_and_timestamp_bounds()
        return CommandOutcome(answer=answer)

    # ---- PD's own etcd keys, which tools such as pd-recover also write ----

    def _publish_keys(self, left_out: set[int]) -> None:
        """Write PD's state to its etcd keys, omitting the stores in `left_out`."""
        store, reads_keys = self.etcd.store, self.lead.reads_keys
        records = build_records(
            self.cluster_id,
            self.ids_end - 1 if reads_keys else self.ids_end,
            self.members.get(self.lead.member_id),
            self.bootstrapped_at_ns if self.bootstrapped else None,
            (each for each in self.stores.values() if each.id not in left_out),
        )
        if reads_keys:
            records |= build_write_once_records(store, self.cluster_id, self.bootstrapped)
        publish_records(store, self.cluster_id, records)

    def _deleted_stores(self) -> set[int]:
        """Return the ids of the stores that are still in PD's state but whose etcd keys a client has deleted."""
        known = self.stores if self.lead.reads_keys else ()
        return {each for each in known if self.etcd.store.get(etcd_keys.store(self.cluster_id, each)) is None}

    def _load_id_and_timestamp_bounds(self) -> None:
        if (highest := read_uint64(self.etcd.store, etcd_keys.alloc_id(self.cluster_id))) is not None:
            self.ids_end = highest + 1
        if (bound_ns := read_uint64(self.etcd.store, etcd_keys.timestamp(self.cluster_id))) is not None:
            self.bound_ms = bound_ns // 10**6

    def _load_from_etcd(self, lead: drillpb.PdLead) -> None:
        """Reload PD's state from its etcd keys when a new leader takes over.

        A changed cluster id takes effect only if the new leader's process started after the id was written.
        """
        store = self.etcd.store
        written_id = read_uint64(store, etcd_keys.CLUSTER_ID)
        if written_id and written_id != self.cluster_id and lead.read_cluster_id in (0, written_id):
            self._reset_cluster(written_id)
            self._load_id_and_timestamp_bounds()
        for store_id in sorted(self._deleted_stores()):
            self.store_records.drop(store_id)
        if not self.bootstrapped and store.get(etcd_keys.cluster(self.cluster_id)) is not None:
            self.bootstrapped = True
            self.bootstrapped_at_ns = read_uint64(store, etcd_keys.bootstrap_time(self.cluster_id)) or 0

    # ---- accessors and serialisation ----

    @property
    def keyspaces(self) -> Keyspaces:
        return Keyspaces(self.etcd.store, self.cluster_id)

    def safe_points(self, keyspace_id: int = NO_KEYSPACE) -> SafePoints:
        return SafePoints(self.etcd.store, self.cluster_id, keyspace_id)

    def to_message(self, *, with_records: bool = True) -> drillpb.PdState:
        """Convert the state to a protobuf message.

        Pass `with_records=False` if etcd's records are stored separately.
        """
        return drillpb.PdState(
            cluster_id=self.cluster_id,
            lead=self.lead,
            members=self.members.values(),
            ids_end=self.ids_end,
            bound_ms=self.bound_ms,
            bootstrapped=self.bootstrapped,
            bootstrapped_at_ns=self.bootstrapped_at_ns,
            stores=self.stores.values(),
            regions=self.regions,
            settings=[drillpb.PdSetting(key=key, value=value) for key, value in self.settings.items()],
            cluster_version=self.cluster_version,
            store_profiles=self.store_records.profiles(),
            member_priorities=[
                drillpb.PdMemberPriority(member_id=member_id, priority=priority)
                for member_id, priority in self.priorities.items()
            ],
            removed_members=sorted(self.removed_members),
            etcd=self.etcd.to_message(with_records=with_records),
        )

    @classmethod
    def from_message(cls, state: drillpb.PdState) -> ClusterState:
        cluster = cls()
        cluster.cluster_id = state.cluster_id
        cluster.lead = state.lead
        cluster.members = {member.id: member for member in state.members}
        cluster.ids_end = state.ids_end
        cluster.bound_ms = state.bound_ms
        cluster.bootstrapped = state.bootstrapped
        cluster.bootstrapped_at_ns = state.bootstrapped_at_ns
        cluster.store_records.load(state.stores, state.store_profiles)
        for region in state.regions:
            cluster.regions.put(region)
        cluster.priorities = {priority.member_id: priority.priority for priority in state.member_priorities}
        cluster.removed_members = set(state.removed_members)
        cluster.settings = {setting.key: setting.value for setting in state.settings}
        cluster.cluster_version = state.cluster_version
        cluster.etcd = EtcdState.from_message(state.etcd)
        if state.safe_point:
            cluster._safe_point(state.safe_point)
        for point in state.service_safe_points:
            cluster.safe_points().put_service(ServiceSafePoint.from_message(point))
        cluster.etcd.store.commit()
        return cluster


def store_state_name(store: metapb.Store, now_ns: int, down_after_ns: int) -> str:
    """Return the store state that PD displays, such as Up or Disconnected.

    An Up store that has never sent a heartbeat has a heartbeat time of 0, so it is shown as Down.
    """
    if store.state != metapb.Up:
        return metapb.StoreState.Name(store.state)
    silence_ns = now_ns - store.last_heartbeat
    if silence_ns > down_after_ns:
        return "Down"
    return "Disconnected" if silence_ns > DISCONNECTED_AFTER_NS else "Up"


def is_epoch_older(epoch: metapb.RegionEpoch, than: metapb.RegionEpoch) -> bool:
    """True if `epoch` has a lower version or a lower conf_ver than the other epoch."""
    return epoch.version < than.version or epoch.conf_ver < than.conf_ver


def describe_region(region: metapb.Region) -> str:
    epoch = region.region_epoch
    return (
        f"{{id: {region.id}, range: [{region.start_key.hex().upper()}, {region.end_key.hex().upper()}), "
        f"epoch: {epoch.conf_ver}/{epoch.version}}}"
    )


def find_bootstrap_error(request: pdpb.BootstrapRequest, cluster_id: int) -> str:
    """Return PD's error message for an invalid bootstrap request, or an empty string if the request is valid."""
    store, region = request.store, request.region
    if not request.HasField("store"):
        return f"missing store meta for bootstrap {cluster_id}"
    if store.id == 0:
        return "invalid zero store id"
    if not request.HasField("region"):
        return f"missing region meta for bootstrap {cluster_id}"
    if region.start_key or region.end_key:
        return f"invalid first region key range, must all be empty for bootstrap {cluster_id}"
    if region.id == 0:
        return "invalid zero region id"
    if len(region.peers) != 1:
        return f"invalid first region peer count {len(region.peers)}, must be 1 for bootstrap {cluster_id}"
    if region.peers[0].store_id != store.id:
        return f"invalid peer store id {region.peers[0].store_id} != {store.id} for bootstrap {cluster_id}"
    return "" if region.peers[0].id else "invalid zero peer id"


def _is_recreated(region: metapb.Region) -> bool:
    """True if the region was recreated after data loss.

    Such a region has the initial epoch but, unlike a cluster's first region, does not cover the whole key space.
    """
    epoch = region.region_epoch
    return epoch.version == 1 and epoch.conf_ver == 1 and bool(region.start_key or region.end_key)
