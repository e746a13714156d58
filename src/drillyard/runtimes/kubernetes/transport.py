"""The HTTP transport for a kubeconfig context: its proxy, TLS settings, credentials and impersonation."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from urllib.parse import quote
from urllib.request import getproxies_environment

import httpx2

from drillyard.runtimes.kubernetes.credentials import Credentials, fetch_credentials, read_authority
from drillyard.runtimes.kubernetes.kubeconfig import Context, User
from drillyard.system.waiting import CLOCK

# A followed log can be quiet for hours, so only TCP can tell that its connection has died.
_KEEPALIVE = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
    (socket.IPPROTO_TCP, getattr(socket, name), value)
    for name, value in (("TCP_KEEPIDLE", 30), ("TCP_KEEPALIVE", 30), ("TCP_KEEPINTVL", 10), ("TCP_KEEPCNT", 3))
    if hasattr(socket, name)
]


class ContextTransport(httpx2.AsyncBaseTransport):
    """Sends requests as the context's user, and renews the credentials when they expire or are rejected."""

    def __init__(self, context: Context) -> None:
        self.server = _server_url(context)
        self._context = context
        self._credentials = Credentials(expires_at=0.0)
        self._renewing = asyncio.Lock()
        # A connection keeps its client certificate, so each certificate has its own pool.
        self._pools: dict[bytes, httpx2.AsyncHTTPTransport] = {}

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        request.headers = httpx2.Headers([*request.headers.raw, *_impersonation_headers(self._context.user)])
        if self.server.scheme == "http":  # like kubectl, never send credentials unencrypted
            return await self._send(request, Credentials())
        if name := self._context.cluster.tls_server_name:
            request.extensions = {**request.extensions, "sni_hostname": name}
        response = await self._send(request, used := await self._current_credentials())
        if response.status_code != httpx2.codes.UNAUTHORIZED:
            return response
        await response.aclose()
        return await self._send(request, await self._current_credentials(rejected=used))

    async def _current_credentials(self, rejected: Credentials | None = None) -> Credentials:
        async with self._renewing:
            if self._credentials is rejected or self._credentials.expires_at <= CLOCK.now():
                self._credentials = await fetch_credentials(self._context)
            return self._credentials

    async def _send(self, request: httpx2.Request, credentials: Credentials) -> httpx2.Response:
        if credentials.authorization:
            request.headers["Authorization"] = credentials.authorization
        if credentials.key_pair not in self._pools:
            self._pools[credentials.key_pair] = httpx2.AsyncHTTPTransport(
                verify=_ssl_context(self._context, credentials),
                proxy=_proxy(self._context, self.server),
                limits=httpx2.Limits(max_connections=None),
                socket_options=_KEEPALIVE,
            )
        return await self._pools[credentials.key_pair].handle_async_request(request)

    async def aclose(self) -> None:
        for pool in self._pools.values():
            await pool.aclose()


def _server_url(context: Context) -> httpx2.URL:
    server = context.cluster.server
    with suppress(httpx2.InvalidURL):
        url = httpx2.URL(server if "://" in server else f"http://{server}")
        if url.scheme in ("http", "https") and url.host and (url.port or 0) < 1 << 16:
            return url
    raise context.error("its server is not an http or https URL")


def _impersonation_headers(user: User) -> Iterator[tuple[bytes, bytes]]:
    extras = {f"Extra-{quote(key, safe='')}": values for key, values in user.as_user_extra.items()}
    for name, values in {"User": (user.as_user,), "Uid": (user.as_uid,), "Group": user.as_groups, **extras}.items():
        yield from ((f"Impersonate-{name}".encode(), value.encode()) for value in values if value)


def _proxy(context: Context, server: httpx2.URL) -> httpx2.Proxy | None:
    url = context.cluster.proxy_url or proxy_from_environment(server)
    tls = None
    if url.lower().startswith("https://"):  # kubectl checks the proxy against the cluster's CA
        tls = _ssl_context(context, Credentials())
        tls.load_default_certs()
    try:
        return httpx2.Proxy(url if "://" in url else f"http://{url}", ssl_context=tls) if url else None
    except (ValueError, httpx2.InvalidURL):
        source = "proxy-url" if context.cluster.proxy_url else f"{server.scheme.upper()}_PROXY"
        raise context.error(f"{source} is not an http, https or socks5 URL") from None


def proxy_from_environment(server: httpx2.URL) -> str:
    """Return the proxy for a server, or "". As in kubectl, loopback is exempt and NO_PROXY can list networks."""
    proxies = getproxies_environment()
    for entry in ("localhost", "127.0.0.0/8", "::1", *proxies.get("no", "").lower().split(",")):
        entry = entry.strip().removesuffix(f":{server.port or (443 if server.scheme == 'https' else 80)}")
        if entry in ("*", server.host) or (entry and server.host.endswith("." + entry.lstrip("*."))):
            return ""
        with suppress(ValueError):
            if ipaddress.ip_address(server.host) in ipaddress.ip_network(entry, strict=False):
                return ""
    return proxies.get(server.scheme, "")


def _ssl_context(context: Context, credentials: Credentials) -> ssl.SSLContext:
    if authority := read_authority(context):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the CA may be an intermediate one
        try:
            tls.load_verify_locations(cadata=authority.decode("ascii", "ignore"))
        except (ssl.SSLError, ValueError):
            raise context.error("its certificate-authority contains no PEM certificate") from None
    else:
        tls = httpx2.create_ssl_context(verify=not context.cluster.insecure_skip_tls_verify)
    if credentials.key_pair:
        with tempfile.NamedTemporaryFile(buffering=0) as file:  # Python loads keys only from files; this one is private
            file.write(credentials.key_pair)
            try:
                tls.load_cert_chain(file.name, password=b"")
            except ssl.SSLError:
                raise context.error("its client-certificate has no matching, unencrypted client-key") from None
    return tls
