"""PD's HTTP API, served on the gRPC client port with the same paths and response formats as real PD.

The leader handles everything under /pd. Followers forward requests to the leader, for at most one hop. Like real PD,
a follower returns a plain-text 503 if it knows of no leader and 500 if the leader does not respond. Read-only
requests with the PD-Allow-follower-handle header are handled locally.

Routes that need a bootstrapped cluster return 500 before bootstrap, and paths that are not emulated return 404. The
handlers are in the `routes` package.
"""

from __future__ import annotations

import asyncio
import html
from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import replace

from drillyard.emulator.host.http import HttpRequest, HttpResponse, Router, error_response
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.metrics import CONTENT_TYPE, Registry
from drillyard.emulator.pd import audit
from drillyard.emulator.pd.forward import MemberHttpClient, MemberUnreachable
from drillyard.emulator.pd.member import PdMember, split_url
from drillyard.emulator.pd.routes.administration import AdminRoutes, is_audit_enabled
from drillyard.emulator.pd.routes.base import (
    NOT_BOOTSTRAPPED,
    ClusterHandler,
    Handler,
    HandlerResult,
    HttpRefused,
    HttpRoute,
    RouteGroup,
    json_response,
)
from drillyard.emulator.pd.routes.configuration import ConfigRoutes
from drillyard.emulator.pd.routes.hotspots import HotspotRoutes
from drillyard.emulator.pd.routes.keyspaces import KeyspaceRoutes
from drillyard.emulator.pd.routes.members import MemberRoutes
from drillyard.emulator.pd.routes.operators import OperatorRoutes
from drillyard.emulator.pd.routes.recovery import RecoveryRoutes
from drillyard.emulator.pd.routes.region_actions import RegionActionRoutes
from drillyard.emulator.pd.routes.region_labels import RegionLabelRoutes
from drillyard.emulator.pd.routes.regions import RegionRoutes
from drillyard.emulator.pd.routes.resource_groups import ResourceGroupRoutes
from drillyard.emulator.pd.routes.rules import RuleRoutes
from drillyard.emulator.pd.routes.safe_points import SafePointRoutes
from drillyard.emulator.pd.routes.schedulers import SchedulerRoutes
from drillyard.emulator.pd.routes.stores import StoreRoutes
from drillyard.emulator.version import ETCD_VERSION
from drillyard.wire.rpc import MAX_MESSAGE, Handlers

FORWARD_TIMEOUT_S = 10.0
LEADER_CHANGE_GRACE_S = 0.3
CORS = (
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
    ("Access-Control-Allow-Origin", "*"),
)


class PdRouter(Router):
    """A router that adds PD's CORS headers to every response and handles preflight requests."""

    def max_body(self, target: bytes) -> int:
        """Return the body size limit for a path. etcd gateway paths get the gRPC limit plus base64 overhead."""
        return MAX_MESSAGE * 4 // 3 if target.startswith((b"/v3/", b"/v3beta/")) else super().max_body(target)

    async def dispatch(self, request: HttpRequest) -> HttpResponse:
        response = HttpResponse() if request.method == "OPTIONS" else await self._dispatch_or_redirect(request)
        own = [header for header in response.headers if not header[0].lower().startswith("access-control-")]
        return replace(response, headers=(*CORS, *own))

    async def _dispatch_or_redirect(self, request: HttpRequest) -> HttpResponse:
        """Dispatch the request, or redirect it if its path has empty, `.` or `..` segments (//pd/api/v1/health)."""
        path, mark, query = request.target.partition("?")
        clean = _normalise_path(path)
        if clean == path or not path.startswith("/"):
            return await super().dispatch(request)
        link = f'<a href="{html.escape(clean)}{mark}{html.escape(query)}">Moved Permanently</a>.\n\n'
        body = link.encode() if request.method in ("GET", "HEAD") else b""
        return HttpResponse(301, body, "text/html; charset=utf-8", (("Location", f"{clean}{mark}{query}"),))


async def _serve_etcd_gateway(etcd: Callable[[], Handlers], request: HttpRequest) -> HttpResponse:
    """Pass a request to etcd's JSON gateway, which is imported on first use."""
    from drillyard.emulator.pd.services.etcd_gateway import handle_gateway_request

    return await handle_gateway_request(etcd(), "/".join(request.params.values()), request)


def _normalise_path(path: str) -> str:
    """Remove empty, `.` and `..` segments from a path, as Go's HTTP router does."""
    if "//" not in path and "/." not in path:
        return path
    kept: list[str] = []
    for part in path.split("/"):
        if part == "..":
            kept = kept[:-1]
        elif part not in ("", "."):
            kept.append(part)
    return f"/{'/'.join(kept)}{'/' if kept and path.endswith(('/', '/.', '/..')) else ''}"


class PdHttp:
    def __init__(self, member: PdMember, metrics: Registry, started_s: int, log: Logger) -> None:
        self._member = member
        self._log = log
        self._metrics = metrics
        self._other_members = MemberHttpClient()
        self._route_groups: tuple[RouteGroup, ...] = (
            MemberRoutes(member, started_s, self._other_members),
            ConfigRoutes(member),
            StoreRoutes(member),
            RegionRoutes(member),
            RegionActionRoutes(member),
            OperatorRoutes(member),
            SchedulerRoutes(member),
            HotspotRoutes(member),
            SafePointRoutes(member),
            KeyspaceRoutes(member),
            RuleRoutes(member),
            RegionLabelRoutes(member),
            AdminRoutes(member),
            RecoveryRoutes(member),
            ResourceGroupRoutes(member),
        )

    def close(self) -> None:
        self._other_members.close()

    def build_router(self, hosts: tuple[str, ...], etcd: Callable[[], Handlers] = dict) -> Router:
        """Build the HTTP router. `etcd` returns the gRPC handlers that etcd's JSON gateway calls."""
        router = PdRouter(hosts)
        for depth in range(1, 4):
            path = "/".join(f"{{part{place}}}" for place in range(depth))
            for version in ("v3", "v3beta"):
                router.add("POST", f"/{version}/{path}", partial(_serve_etcd_gateway, etcd))
        router.add("GET", "/metrics", self._get_metrics)
        router.add("GET", "/health", self._get_etcd_health)
        router.add("GET", "/version", self._get_etcd_version)
        for group in self._route_groups:
            for route in group.routes():
                router.add(
                    route.method,
                    route.pattern,
                    self._with_leader_forwarding(self._route_handler(route), audit.service_label(route)),
                )
        return router

    def _route_handler(self, route: HttpRoute) -> Handler:
        if route.handler is not None:
            return route.handler
        assert route.cluster_handler is not None
        return self._require_bootstrap(route.cluster_handler)

    # ---- forwarding to the leader ----

    def _with_leader_forwarding(
        self, handler: Handler, audit_label: str
    ) -> Callable[[HttpRequest], Awaitable[HttpResponse]]:
        """Wrap a handler so that followers forward requests to the leader, unless the client allows a follower read."""

        async def handle(request: HttpRequest) -> HttpResponse:
            member = self._member
            may_follow = request.method in ("GET", "HEAD") and "pd-allow-follower-handle" in request.headers
            if member.leadership is None and not may_follow:
                return await self._forward(request)
            if audit_label and is_audit_enabled(member.consensus.cluster.settings):
                self._log.info("audit log", **{"service-info": audit.format_service_info(audit_label, request)})
            try:
                answered = handler(request)
                return answered if isinstance(answered, HttpResponse) else await answered
            except HttpRefused as refused:
                return refused.response

        return handle

    async def _forward(self, request: HttpRequest) -> HttpResponse:
        member = self._member
        leader = member.leader()
        if leader is None or not leader.client_urls:
            return error_response("no leader", 503)
        if "pd-redirector" in request.headers:
            return error_response("[PD:apiutil:ErrRedirectToNotLeader]redirect to not leader", 500)
        host, port = audit.client_address(request)
        added = {"pd-redirector": member.options.name, "x-forwarded-for": host, "x-forwarded-port": port}
        forwarded_request = replace(request, headers={**request.headers, **added})
        forwarding = asyncio.ensure_future(
            self._other_members.send(split_url(leader.client_urls[0]), forwarded_request, FORWARD_TIMEOUT_S)
        )
        leader_change = asyncio.ensure_future(self._wait_for_leader_change(leader.id))
        try:
            await asyncio.wait({forwarding, leader_change}, return_when=asyncio.FIRST_COMPLETED)
            if not forwarding.done():  # this request may itself have caused the leader change
                await asyncio.wait({forwarding}, timeout=LEADER_CHANGE_GRACE_S)
            if forwarding.done():
                return forwarding.result()
        except MemberUnreachable:
            pass
        finally:
            forwarding.cancel()
            leader_change.cancel()
        return error_response("[PD:apiutil:ErrRedirect]redirect failed", 500)

    async def _wait_for_leader_change(self, leader_id: int) -> None:
        while (leader := self._member.leader()) is not None and leader.id == leader_id:
            await self._member.changed.wait()

    def _require_bootstrap(self, handler: ClusterHandler) -> Handler:
        def handle(request: HttpRequest) -> HandlerResult:
            leadership = self._member.leadership
            if leadership is None or not self._member.consensus.cluster.bootstrapped:
                return json_response(NOT_BOOTSTRAPPED, 500)
            return handler(request, leadership)

        return handle

    # ---- endpoints served locally ----

    async def _get_metrics(self, request: HttpRequest) -> HttpResponse:
        return HttpResponse(200, self._metrics.render(), CONTENT_TYPE)

    async def _get_etcd_version(self, request: HttpRequest) -> HttpResponse:
        minor = ETCD_VERSION.rpartition(".")[0]
        body = f'{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{minor}.0"}}'
        return HttpResponse(200, body.encode(), "application/json")

    async def _get_etcd_health(self, request: HttpRequest) -> HttpResponse:
        """Serve etcd's /health endpoint. A member is healthy if it has a leader and no alarm is active."""
        is_healthy = self._member.consensus.leader != 0 and not self._member.consensus.cluster.etcd.alarms
        body = b'{"health":"true"}' if is_healthy else b'{"health":"false"}'
        return HttpResponse(200 if is_healthy else 503, body, "text/plain; charset=utf-8")
