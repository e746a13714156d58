"""TLS between clients and members: the files of a cluster, and the contexts made of them.

Rules
- Whether a member speaks TLS is known by its address. `secure` records it before the first connection, and whatever
  connects (`rpc.Channel`, the HTTP clients) asks `client_context`.
- Both sides must have a certificate of the cluster's authority. The name in it is compared with the address only
  with `checks_name`, so certificates that were made for a cluster elsewhere work for local members, too.
- Both sides read the files for each connection, so a renewed certificate or authority counts from the next one on.
  While the files cannot be used, as in the middle of a renewal, the last ones that could stay in effect.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Callable, Iterable
from pathlib import Path

from msgspec import Struct

EVERY_ADDRESS = ""
GRPC = "h2"
HTTP = "http/1.1"


class TlsFiles(Struct, frozen=True):
    """Paths of PEM files."""

    authority: str
    certificate: str
    key: str
    checks_name: bool = False


class _Contexts(Struct, frozen=True):
    """All are made at once: the first connection of a kind may come in the middle of a renewal."""

    contents: list[bytes]
    clients: dict[str, ssl.SSLContext]  # by protocol
    servers: dict[bool, ssl.SSLContext]  # by whether the client is asked for a certificate


_loaded: dict[TlsFiles, _Contexts] = {}
_files_by_address: dict[str, TlsFiles] = {}


def secure(addresses: Iterable[str], files: TlsFiles | None) -> None:
    """From now on these addresses speak TLS, or no longer do: ports are used again by other clusters."""
    for address in addresses:
        if files is None:
            _files_by_address.pop(address, None)
        else:
            _files_by_address[address] = files


def files_of(address: str) -> TlsFiles | None:
    """None: this address speaks no TLS."""
    return _files_by_address.get(address) or _files_by_address.get(EVERY_ADDRESS)


def client_context(address: str, protocol: str) -> ssl.SSLContext | None:
    """For a new connection to a member; None when it speaks no TLS. Raises OSError if the files were never usable."""
    files = files_of(address)
    if files is None:
        return None
    try:
        _reload(files)
    except OSError:
        if files not in _loaded:
            raise
    return _loaded[files].clients[protocol]


def server_context(files: TlsFiles, on_unusable: Callable[[str], None], *, asks_client: bool = True) -> ssl.SSLContext:
    """For a listener. Raises OSError for files that cannot be used now; later problems go to `on_unusable`."""
    problem = ""

    def on_handshake(connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, first: object) -> None:
        nonlocal problem
        try:
            _reload(files)
            problem = ""
        except OSError as error:
            if problem != str(error):
                problem = str(error)
                on_unusable(problem)
        connection.context = _loaded[files].servers[asks_client]

    _reload(files)
    context = _server(files, asks_client=asks_client)
    context.sni_callback = on_handshake  # also called for clients that send no name
    return context


def names_in(files: TlsFiles) -> list[str]:
    """The hosts and addresses that the certificate is for; none if it cannot be used.

    Python reads a certificate only in a handshake, so this makes one in memory.
    """
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        any_name = _client(TlsFiles(files.authority, files.certificate, files.key), HTTP)
        client, server = any_name.wrap_bio(down, up), _server(files).wrap_bio(up, down, server_side=True)
        for side in (client, server, client, server, client):
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except OSError:
        return []
    names = (client.getpeercert() or {}).get("subjectAltName", ())
    return [str(name[1]) for name in names if name[0] in ("DNS", "IP Address")]


def _reload(files: TlsFiles) -> None:
    contents = [Path(path).read_bytes() for path in (files.authority, files.certificate, files.key)]
    if files not in _loaded or _loaded[files].contents != contents:
        clients = {protocol: _client(files, protocol) for protocol in (GRPC, HTTP)}
        servers = {asks: _server(files, asks_client=asks) for asks in (True, False)}
        _loaded[files] = _Contexts(contents, clients, servers)


def _client(files: TlsFiles, protocol: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = files.checks_name
    _load(context, files)
    context.set_alpn_protocols([protocol])
    return context


def _server(files: TlsFiles, *, asks_client: bool = False) -> ssl.SSLContext:
    """HTTP/1.1 comes first, because clients that offer both, such as curl, send no gRPC."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _load(context, files)
    if asks_client:
        context.verify_mode = ssl.CERT_REQUIRED
    context.set_alpn_protocols([HTTP, GRPC])
    return context


def _load(context: ssl.SSLContext, files: TlsFiles) -> None:
    context.load_verify_locations(files.authority)
    context.load_cert_chain(files.certificate, files.key, password=b"")  # or an encrypted key would ask the terminal
