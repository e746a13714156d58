"""The etcd v3 API on PD's client port: keys, leases, membership and maintenance.

Any member can serve requests. Reads are linearizable, except that `serializable` reads use local state without
contacting the leader. Errors use etcd's codes and messages, and unsupported methods return UNIMPLEMENTED.

Watches are in `etcd_watch`, and the key-value logic is in `placement.etcd`.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import zlib
from typing import Any, NoReturn

from drillyard.emulator.pd.consensus import MAX_COMMAND_BYTES
from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.proposals import ProposalForwarder, ProposalTimeout
from drillyard.emulator.pd.services.etcd_access import EtcdAccess, call_etcd, raise_etcd_error
from drillyard.emulator.pd.services.etcd_watch import WatchService, max_message_bytes
from drillyard.emulator.placement.etcd import requests
from drillyard.emulator.placement.etcd.errors import EtcdErrorCode
from drillyard.emulator.placement.etcd.state import EtcdState, pack_record
from drillyard.emulator.placement.etcd.store import EtcdStore
from drillyard.emulator.placement.settings import SECOND_NS
from drillyard.emulator.raft.types import ProposalDropped
from drillyard.emulator.version import ETCD_VERSION
from drillyard.system import environment
from drillyard.wire import drillpb
from drillyard.wire import etcdserverpb as pb
from drillyard.wire.etcdserverpb_services import AUTH, CLUSTER, KV, LEASE, MAINTENANCE, WATCH
from drillyard.wire.method import Method
from drillyard.wire.rpc import Handlers, RpcError, ServerStream, Status

REQUEST_HARD_LIMIT_BYTES = MAX_COMMAND_BYTES - 512  # leaves room for the enclosing command
MAX_LEASE_TTL_S = 9_000_000_000
BATCH_SIZE = 1000  # key versions to process before yielding to the event loop
LEADER_TRANSFER_TIMEOUT_S = 5.0
KeepAliveStream = ServerStream[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse]


class EtcdService:
    def __init__(self, member: PdMember, proposals: ProposalForwarder) -> None:
        self._member = member
        self._proposals = proposals
        self._keys = EtcdAccess(member, proposals)
        options = member.options
        ticks = options.election_ns // options.tick_ns
        self._min_lease_ttl_s = math.ceil(3 * ticks // 2 * options.tick_ns / SECOND_NS)

    def handlers(self) -> Handlers:
        served: dict[Method[Any, Any], Any] = {
            KV.Range: self.range_,
            KV.Put: self.put,
            KV.DeleteRange: self.delete_range,
            KV.Txn: self.txn,
            KV.Compact: self.compact,
            WATCH.Watch: WatchService(self._member, self.header).watch,
            LEASE.LeaseGrant: self.grant_lease,
            LEASE.LeaseRevoke: self.revoke_lease,
            LEASE.LeaseKeepAlive: self.keep_alive,
            LEASE.LeaseTimeToLive: self.time_to_live,
            LEASE.LeaseLeases: self.list_leases,
            CLUSTER.MemberList: self.member_list,
            MAINTENANCE.Alarm: self.alarm,
            MAINTENANCE.Status: self.status,
            MAINTENANCE.Defragment: self.defragment,
            MAINTENANCE.HashKV: self.hash_kv,
            MAINTENANCE.MoveLeader: self.move_leader,
            AUTH.AuthStatus: self.auth_status,
            AUTH.Authenticate: self.authenticate,
        }
        methods = [each for service in (CLUSTER, MAINTENANCE, AUTH) for each in vars(service).values()]
        return {
            **{method: _unimplemented_handler(method) for method in methods if isinstance(method, Method)},
            **served,
        }

    # ---- shared helpers ----

    @property
    def _etcd(self) -> EtcdState:
        return self._member.consensus.cluster.etcd

    @property
    def _store(self) -> EtcdStore:
        return self._etcd.store

    def header(self, revision: int | None = None) -> pb.ResponseHeader:
        return pb.ResponseHeader(
            cluster_id=self._member.identity.group_id,
            member_id=self._member.identity.record.id,
            revision=self._store.revision if revision is None else revision,
            raft_term=self._member.consensus.term,
        )

    async def _submit(self, command: drillpb.EtcdCommand) -> Any:
        """Submit a command and return its response, if any, with the header filled in."""
        answer = await self._keys.submit(command)
        if answer is not None:
            answer.header.CopyFrom(self.header(answer.header.revision))
        return answer

    async def _check_size(self, data: bytes, *, grows: bool = True) -> bytes:
        """Return `data` if it is within the size limits and the database quota, and otherwise raise `RpcError`.

        Exceeding the quota also activates the NOSPACE alarm.
        """
        if len(data) > (limit := max_message_bytes(self._member)):
            raise RpcError(
                Status.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({len(data)} vs. {limit})"
            )
        if len(data) > min(self._member.options.max_request_bytes, REQUEST_HARD_LIMIT_BYTES):
            raise_etcd_error(EtcdErrorCode.TOO_LARGE)
        if grows and not self._member.database.has_room(len(data)):
            if (own_id := self._member.identity.record.id) not in self._etcd.alarms:
                with contextlib.suppress(RpcError):
                    await self._submit(drillpb.EtcdCommand(raise_alarm=own_id))
            raise_etcd_error(EtcdErrorCode.NO_SPACE)
        return data

    # ---- KV ----

    async def range_(self, request: pb.RangeRequest) -> pb.RangeResponse:
        call_etcd(requests.check_range, request)
        if not request.serializable:
            await self._keys.catch_up()
        selection = call_etcd(requests.select_range, self._store, request)
        response = pb.RangeResponse(header=self.header(), count=selection.count, more=selection.more)
        for start in range(0, len(selection.versions), BATCH_SIZE):
            if start:
                await asyncio.sleep(0)  # yield to the event loop
            part = selection.versions[start : start + BATCH_SIZE]
            response.kvs.extend(requests.to_kv_message(each, request.keys_only) for each in part)
        return response

    async def put(self, request: pb.PutRequest) -> pb.PutResponse:
        call_etcd(requests.check_put, request)
        data = await self._check_size(request.SerializeToString())
        answer: pb.PutResponse = await self._submit(drillpb.EtcdCommand(put=data))
        return answer

    async def delete_range(self, request: pb.DeleteRangeRequest) -> pb.DeleteRangeResponse:
        call_etcd(requests.check_range, request)
        data = await self._check_size(request.SerializeToString(), grows=False)
        answer: pb.DeleteRangeResponse = await self._submit(drillpb.EtcdCommand(delete_range=data))
        return answer

    async def txn(self, request: pb.TxnRequest) -> pb.TxnResponse:
        call_etcd(requests.check_txn, request)
        if requests.is_read_only(request):
            if not requests.is_serializable(request):
                await self._keys.catch_up()
            read: pb.TxnResponse = call_etcd(requests.txn, self._store, request, self._etcd.leases.__contains__)
            read.header.CopyFrom(self.header())
            return read
        data = await self._check_size(request.SerializeToString(), grows=requests.has_puts(request))
        answer: pb.TxnResponse = await self._submit(drillpb.EtcdCommand(txn=data))
        return answer

    async def compact(self, request: pb.CompactionRequest) -> pb.CompactionResponse:
        await self._submit(drillpb.EtcdCommand(compact=request.revision))
        while request.physical and self._store.needs_sweep:
            self._store.delete_compacted_versions(BATCH_SIZE)
            await asyncio.sleep(0)
        return pb.CompactionResponse(header=self.header())

    # ---- Lease ----

    async def grant_lease(self, request: pb.LeaseGrantRequest) -> pb.LeaseGrantResponse:
        if request.TTL > MAX_LEASE_TTL_S:
            raise_etcd_error(EtcdErrorCode.LEASE_TOO_LONG)
        await self._check_size(b"")
        grant = drillpb.EtcdCommand.Grant(
            id=request.ID or 1 + environment.random().getrandbits(62), ttl_s=max(request.TTL, self._min_lease_ttl_s)
        )
        await self._submit(drillpb.EtcdCommand(grant=grant))
        return pb.LeaseGrantResponse(header=self.header(), ID=grant.id, TTL=grant.ttl_s)

    async def revoke_lease(self, request: pb.LeaseRevokeRequest) -> pb.LeaseRevokeResponse:
        await self._submit(drillpb.EtcdCommand(revoke=request.ID))
        return pb.LeaseRevokeResponse(header=self.header())

    async def keep_alive(self, stream: KeepAliveStream) -> None:
        async for request in stream:
            # read the revision first, so that a lease never appears alive at the revision that revoked it
            header = self.header()
            left_s = await self._lease_remaining_s(request.ID, renew=True)
            lease = self._etcd.leases.get(request.ID)
            ttl_s = 0 if left_s is None or lease is None else lease.ttl_s
            await stream.send(pb.LeaseKeepAliveResponse(header=header, ID=request.ID, TTL=ttl_s))

    async def time_to_live(self, request: pb.LeaseTimeToLiveRequest) -> pb.LeaseTimeToLiveResponse:
        left_s = await self._lease_remaining_s(request.ID, renew=False)
        await self._keys.catch_up()
        lease = self._etcd.leases.get(request.ID)
        if left_s is None or lease is None:
            return pb.LeaseTimeToLiveResponse(header=self.header(), ID=request.ID, TTL=-1)
        keys = sorted(self._store.attached.get(request.ID, ())) if request.keys else []
        return pb.LeaseTimeToLiveResponse(
            header=self.header(), ID=request.ID, TTL=int(left_s), grantedTTL=lease.ttl_s, keys=keys
        )

    async def _lease_remaining_s(self, number: int, *, renew: bool) -> float | None:
        try:
            return await self._proposals.lease_remaining_s(number, renew=renew)
        except ProposalTimeout:
            raise_etcd_error(EtcdErrorCode.TIMEOUT)

    async def list_leases(self, request: pb.LeaseLeasesRequest) -> pb.LeaseLeasesResponse:
        await self._keys.catch_up()
        leases = [pb.LeaseStatus(ID=number) for number in sorted(self._etcd.leases)]
        return pb.LeaseLeasesResponse(header=self.header(), leases=leases)

    # ---- Cluster ----

    async def member_list(self, request: pb.MemberListRequest) -> pb.MemberListResponse:
        """List the members from local state, so that clients can discover endpoints even when some members are down."""
        members = [
            pb.Member(ID=each.id, name=each.name, peerURLs=each.peer_urls, clientURLs=each.client_urls)
            for each in self._member.member_records()
        ]
        return pb.MemberListResponse(header=self.header(), members=members)

    # ---- Maintenance ----

    async def status(self, request: pb.StatusRequest) -> pb.StatusResponse:
        consensus, database = self._member.consensus, self._member.database
        errors = [] if consensus.leader else [EtcdErrorCode.NO_LEADER.value[1]]
        errors += [f"memberID:{member_id} alarm:NOSPACE " for member_id in sorted(self._etcd.alarms)]
        return pb.StatusResponse(
            header=self.header(),
            version=ETCD_VERSION,
            dbSize=database.size_bytes,
            dbSizeInUse=database.in_use_bytes,
            leader=consensus.leader,
            raftIndex=consensus.commit_index,
            raftTerm=consensus.term,
            raftAppliedIndex=consensus.applied_index,
            errors=errors,
        )

    async def alarm(self, request: pb.AlarmRequest) -> pb.AlarmResponse:
        """List, activate or deactivate alarms. Each alarm belongs to one member."""
        await self._keys.catch_up()
        members = sorted(self._etcd.alarms) if request.alarm in (pb.NONE, pb.NOSPACE) else []
        if request.action == pb.AlarmRequest.ACTIVATE:
            if request.alarm != pb.NOSPACE:
                raise RpcError(Status.UNIMPLEMENTED, "Drillyard's PD supports only the NOSPACE alarm")
            members = [request.memberID]
            await self._submit(drillpb.EtcdCommand(raise_alarm=request.memberID))
        elif request.action == pb.AlarmRequest.DEACTIVATE:
            members = [member for member in members if member == request.memberID and request.alarm == pb.NOSPACE]
            if members:
                await self._submit(drillpb.EtcdCommand(clear_alarm=request.memberID))
        return pb.AlarmResponse(alarms=[pb.AlarmMember(memberID=member, alarm=pb.NOSPACE) for member in members])

    async def defragment(self, request: pb.DefragmentRequest) -> pb.DefragmentResponse:
        """Defragment this member's database. Other members are not affected."""
        await self._member.database.defragment()
        return pb.DefragmentResponse()

    async def hash_kv(self, request: pb.HashKVRequest) -> pb.HashKVResponse:
        """Hash all readable key versions up to a revision. Every member computes the same hash."""
        store = self._store
        revision, compacted = request.revision or store.revision, store.compacted
        call_etcd(store.check_revision, revision)
        digest = 0
        for place, version in enumerate(store.readable_versions(revision)):
            if place % BATCH_SIZE == BATCH_SIZE - 1:
                await asyncio.sleep(0)
            digest = zlib.crc32(pack_record(version).SerializeToString(deterministic=True), digest)
        return pb.HashKVResponse(header=self.header(), hash=digest, compact_revision=compacted, hash_revision=revision)

    async def move_leader(self, request: pb.MoveLeaderRequest) -> pb.MoveLeaderResponse:
        consensus = self._member.consensus
        if not consensus.is_leader:
            raise_etcd_error(EtcdErrorCode.NOT_LEADER)
        if request.targetID not in consensus.voters:
            raise_etcd_error(EtcdErrorCode.BAD_TRANSFEREE)
        if request.targetID != self._member.identity.record.id:
            try:
                if not await consensus.transfer_leadership(request.targetID, LEADER_TRANSFER_TIMEOUT_S):
                    raise_etcd_error(EtcdErrorCode.TIMEOUT)
            except ProposalDropped:
                raise_etcd_error(EtcdErrorCode.NOT_LEADER)
        return pb.MoveLeaderResponse(header=self.header())

    # ---- Auth ----

    async def auth_status(self, request: pb.Unserved) -> pb.AuthStatusResponse:
        return pb.AuthStatusResponse(header=self.header())

    async def authenticate(self, request: pb.Unserved) -> pb.Unserved:
        """Report that authentication is disabled, so that a client with credentials continues without them."""
        raise_etcd_error(EtcdErrorCode.AUTH_NOT_ENABLED)


def _unimplemented_handler(method: Method[Any, Any]) -> Any:
    async def refuse(request: Any) -> NoReturn:
        raise RpcError(Status.UNIMPLEMENTED, f"Drillyard's PD does not serve {method.path}")

    return refuse
