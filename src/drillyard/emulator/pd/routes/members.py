"""HTTP routes for PD membership, leadership and member health.

Health is checked by pinging the members on each request. Everything else comes from the replicated state.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from drillyard.emulator.host.http import HttpRequest, HttpResponse, error_response
from drillyard.emulator.pd.forward import MemberHttpClient, MemberUnreachable
from drillyard.emulator.pd.member import PdMember, split_url
from drillyard.emulator.pd.routes.base import (
    V1,
    HttpRefused,
    HttpRoute,
    RouteGroup,
    invalid_uint_response,
    json_response,
    parse_uint,
    read_object,
)
from drillyard.emulator.placement import views
from drillyard.emulator.raft.types import ProposalDropped
from drillyard.emulator.version import EMULATED_VERSION, GIT_HASH
from drillyard.wire import drillpb
from drillyard.wire.rpc import RpcError

PING_TIMEOUT_S = 1.0
LEADER_TRANSFER_TIMEOUT_S = 5.0  # same timeout as real PD


class MemberRoutes(RouteGroup):
    def __init__(self, member: PdMember, started_s: int, other_members: MemberHttpClient) -> None:
        super().__init__(member)
        self._started_s = started_s
        self._other_members = other_members

    def routes(self) -> Sequence[HttpRoute]:
        return (
            HttpRoute("GET", "/pd/ping", lambda request: HttpResponse()),
            HttpRoute("GET", "/pd/health", self._get_health),
            HttpRoute("GET", f"{V1}/ping", lambda request: HttpResponse()),
            HttpRoute("GET", f"{V1}/health", self._get_health),
            HttpRoute("GET", f"{V1}/members", self._get_members),
            HttpRoute("DELETE", f"{V1}/members/name/{{name}}", self._remove_by_name),
            HttpRoute("DELETE", f"{V1}/members/id/{{id}}", self._remove_by_id),
            HttpRoute("POST", f"{V1}/members/name/{{name}}", self._set_properties),
            HttpRoute("GET", f"{V1}/leader", self._get_leader),
            HttpRoute("POST", f"{V1}/leader/resign", self._resign),
            HttpRoute("POST", f"{V1}/leader/transfer/{{name}}", self._transfer_by_name),
            HttpRoute("GET", f"{V1}/version", self._get_version),
            HttpRoute("GET", f"{V1}/status", self._get_status),
        )

    def _get_version(self, request: HttpRequest) -> HttpResponse:
        return json_response({"version": f"v{EMULATED_VERSION}", "build_time": "", "hash": "", "branch": ""})

    def _get_status(self, request: HttpRequest) -> HttpResponse:
        status = {
            "build_ts": "None",
            "version": f"v{EMULATED_VERSION}",
            "git_hash": GIT_HASH,
            "start_timestamp": self._started_s,
        }
        return json_response(status)

    def _get_members(self, request: HttpRequest) -> HttpResponse:
        member = self._member
        return json_response(views.render_members(member.member_records(), self._cluster, member.leader()))

    def _get_leader(self, request: HttpRequest) -> HttpResponse:
        leader = self._member.leader()
        return error_response("no leader", 503) if leader is None else json_response(views.render_leader(leader))

    async def _get_health(self, request: HttpRequest) -> HttpResponse:
        """Ping the other members and report the health of every member, including this one."""
        records = self._member.member_records()
        answers = await asyncio.gather(*(self._is_healthy(record) for record in records))
        healthy = {record.id for record, is_healthy in zip(records, answers, strict=True) if is_healthy}
        return json_response(views.render_health(records, healthy))

    async def _is_healthy(self, record: drillpb.PdMember) -> bool:
        if record.id == self._member.identity.record.id:
            return True
        if not record.client_urls:
            return False
        headers = {"host": "localhost", "pd-allow-follower-handle": "true"}
        ping = HttpRequest("GET", "/pd/api/v1/ping", "/pd/api/v1/ping", {}, headers)
        try:
            return (
                await self._other_members.send(split_url(record.client_urls[0]), ping, PING_TIMEOUT_S)
            ).status == 200
        except MemberUnreachable:
            return False

    # ---- member removal and leader transfer ----

    def _member_id_by_name(self, name: str) -> int:
        member_id = next((each.id for each in self._member.member_records() if each.name == name), 0)
        if not member_id:
            raise HttpRefused(json_response(f"not found, pd: {name}", 404))
        return member_id

    async def _remove_by_name(self, request: HttpRequest) -> HttpResponse:
        name = request.params["name"]
        return await self._remove(self._member_id_by_name(name), name)

    async def _remove_by_id(self, request: HttpRequest) -> HttpResponse:
        member_id = parse_uint(request.params["id"])
        if member_id is None:
            return invalid_uint_response(request.params["id"])
        return await self._remove(member_id, str(member_id))

    async def _remove(self, member_id: int, shown: str) -> HttpResponse:
        try:
            mistake = await self._member.remove(member_id)
        except RpcError as error:
            mistake = error.message
        if mistake:
            return json_response(f"[PD:etcd:ErrEtcdMemberRemove]{mistake}: {mistake}", 500)
        return json_response(f"removed, pd: {shown}")

    async def _set_properties(self, request: HttpRequest) -> HttpResponse:
        """Set a member's leader priority. Other properties are accepted and ignored, as in real PD."""
        member_id = self._member_id_by_name(request.params["name"])
        wanted = read_object(request)
        if "leader-priority" in wanted:
            priority = wanted["leader-priority"]
            if isinstance(priority, bool) or not isinstance(priority, int | float) or abs(priority) >= 1 << 31:
                return json_response("bad format leader priority", 400)
            given = drillpb.PdMemberPriority(member_id=member_id, priority=int(priority))
            await self._submit_command(drillpb.PdCommand(member_priority=given))
        return json_response("success")

    async def _resign(self, request: HttpRequest) -> HttpResponse:
        own_id = self._member.identity.record.id
        others = sorted(each.id for each in self._member.member_records() if each.id != own_id)
        if others:
            answering = [other for other in others if other in self._member.membership().active]
            await self._transfer_leadership((answering or others)[0])
        return json_response("The resign command is submitted.")

    async def _transfer_by_name(self, request: HttpRequest) -> HttpResponse:
        named = [each.id for each in self._member.member_records() if each.name == request.params["name"]]
        if not named:
            return json_response("no valid pd to transfer etcd leader", 500)
        await self._transfer_leadership(named[0])
        return json_response("The transfer command is submitted.")

    async def _transfer_leadership(self, member_id: int) -> None:
        if member_id == self._member.identity.record.id:
            return
        reason = "etcdserver: request timed out, leader transfer took too long"
        try:
            if await self._member.consensus.transfer_leadership(member_id, LEADER_TRANSFER_TIMEOUT_S):
                return
        except ProposalDropped as error:
            reason = str(error)
        raise HttpRefused(json_response(f"[PD:etcd:ErrEtcdMoveLeader]{reason}: {reason}", 500))
