"""Base class for PD's gRPC services, with leader checks, cluster ID checks and response headers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.placement.cluster import NOT_BOOTSTRAPPED, ClusterState
from drillyard.emulator.placement.outcomes import CommandOutcome, CommandRefused, Refusal
from drillyard.emulator.placement.replication import UndeterminedOutcome
from drillyard.emulator.raft.types import ProposalDropped
from drillyard.wire import drillpb, metapb, pdpb
from drillyard.wire.method import Method
from drillyard.wire.rpc import RpcError, Status

NOT_LEADER = "not leader"
ResultT = TypeVar("ResultT")


class PdServiceBase:
    def __init__(self, member: PdMember) -> None:
        self._member = member

    @property
    def _cluster(self) -> ClusterState:
        return self._member.consensus.cluster

    def _header(self, refusal: Refusal | None = None) -> pdpb.ResponseHeader:
        error = None if refusal is None else pdpb.Error(type=refusal.type, message=refusal.message)
        return pdpb.ResponseHeader(cluster_id=self._member.cluster_id, error=error)

    def _check_cluster_id(self, cluster_id: int) -> None:
        if cluster_id != self._member.cluster_id:
            raise RpcError(
                Status.FAILED_PRECONDITION,
                f"mismatch cluster id, need {self._member.cluster_id} but got {cluster_id}",
            )

    def _require_leader(self, request: Any, otherwise: str = NOT_LEADER) -> PdLeadership:
        """Return the leader state. Raises `RpcError` if this member is not the leader or the cluster ID is wrong."""
        leadership = self._member.leadership
        if leadership is None:
            raise RpcError(Status.UNAVAILABLE, otherwise)
        self._check_cluster_id(request.header.cluster_id)
        return leadership

    def _leader_only_handler(
        self, method: Method[Any, Any], handle: Callable[[PdLeadership, Any], Awaitable[Any]]
    ) -> Any:
        """Wrap a unary handler to require leadership and a bootstrapped cluster, and to set the response header."""

        async def serve(request: Any) -> Any:
            leadership, response = self._require_leader(request), method.response()
            if (refusal := self._bootstrap_error()) is None:
                try:
                    response = await handle(leadership, request)
                except CommandRefused as error:
                    refusal = error.refusal
            response.header.CopyFrom(self._header(refusal))
            return response

        return serve

    async def _submit_command(self, leadership: PdLeadership, command: drillpb.PdCommand) -> CommandOutcome:
        """Submit a command and return its outcome. Raises `CommandRefused` if the command is rejected."""
        outcome = await self._await_as_leader(leadership.consensus.submit(command))
        if outcome.refusal is not None:
            raise CommandRefused(outcome.refusal)
        return outcome

    def _bootstrap_error(self) -> Refusal | None:
        return None if self._cluster.bootstrapped else Refusal(pdpb.NOT_BOOTSTRAPPED, NOT_BOOTSTRAPPED)

    async def _await_as_leader(self, work: Awaitable[ResultT]) -> ResultT:
        """Await `work`, converting a loss of leadership to UNAVAILABLE so that the client retries on the new leader."""
        try:
            return await work
        except (ProposalDropped, UndeterminedOutcome) as error:
            raise RpcError(Status.UNAVAILABLE, f"{NOT_LEADER}: {error}") from error

    def _with_last_heartbeat(self, leadership: PdLeadership, store: metapb.Store) -> metapb.Store:
        live = metapb.Store()
        live.CopyFrom(store)
        live.last_heartbeat = leadership.heartbeat_cache.last_heartbeat_ns(store)
        return live

    def _describe_region(self, leadership: PdLeadership, meta: metapb.Region) -> pdpb.Region:
        report = leadership.heartbeat_cache.regions.get(meta.id)
        if report is None:
            return pdpb.Region(region=meta)
        return pdpb.Region(
            region=meta,
            leader=leadership.heartbeat_cache.leader_of(meta),
            down_peers=report.request.down_peers,
            pending_peers=report.request.pending_peers,
        )
