"""Build SSL contexts for clients and members from a cluster's TLS files.

- TLS is configured per address. Call `configure_addresses` before the first connection. `rpc.Channel` and the HTTP
  clients then look the address up with `client_context`.
- Both sides need a certificate signed by the cluster's CA. The host name is verified only if `checks_name` is set, so
  certificates issued for a remote cluster also work for local members.
- Both sides reread the files for each connection, so a renewed certificate or CA applies from the next connection. If
  the files are unusable, for example during a renewal, the last valid version stays in effect.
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
    """Paths to the CA certificate, certificate and private key, in PEM format."""

    authority: str
    certificate: str
    key: str
    checks_name: bool = False


class _SslContexts(Struct, frozen=True):
    """The SSL contexts for one set of TLS files.

    All contexts are built up front. A context built on demand could read the files in the middle of a certificate
    renewal.
    """

    contents: list[bytes]
    clients: dict[str, ssl.SSLContext]  # keyed by ALPN protocol
    servers: dict[bool, ssl.SSLContext]  # keyed by whether a client certificate is required


_context_cache: dict[TlsFiles, _SslContexts] = {}
_files_by_address: dict[str, TlsFiles] = {}


def configure_addresses(addresses: Iterable[str], files: TlsFiles | None) -> None:
    """Enable TLS for these addresses, or disable it if `files` is None.

    Disabling is needed because a cluster without TLS may reuse the same ports.
    """
    for address in addresses:
        if files is None:
            _files_by_address.pop(address, None)
        else:
            _files_by_address[address] = files


def files_for_address(address: str) -> TlsFiles | None:
    """Return the TLS files for an address, or None if it does not use TLS."""
    return _files_by_address.get(address) or _files_by_address.get(EVERY_ADDRESS)


def client_context(address: str, protocol: str) -> ssl.SSLContext | None:
    """Return the SSL context for connecting to a member, or None if the member does not use TLS.

    Raises OSError if the files have never loaded successfully.
    """
    files = files_for_address(address)
    if files is None:
        return None
    try:
        _reload(files)
    except OSError:
        if files not in _context_cache:
            raise
    return _context_cache[files].clients[protocol]


def server_context(files: TlsFiles, on_unusable: Callable[[str], None], *, asks_client: bool = True) -> ssl.SSLContext:
    """Return a server SSL context that reloads the files on each handshake.

    Raises OSError if the files are unusable now. Later reload errors are passed to `on_unusable`.
    """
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
        connection.context = _context_cache[files].servers[asks_client]

    _reload(files)
    context = _build_server_context(files, asks_client=asks_client)
    context.sni_callback = on_handshake  # called even if the client sends no server name
    return context


def certificate_names(files: TlsFiles) -> list[str]:
    """Return the host names and IP addresses in the certificate, or an empty list if it is unusable.

    Python exposes a certificate's contents only after a handshake, so this performs a handshake in memory.
    """
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        any_name = _build_client_context(TlsFiles(files.authority, files.certificate, files.key), HTTP)
        client, server = any_name.wrap_bio(down, up), _build_server_context(files).wrap_bio(up, down, server_side=True)
        for side in (client, server, client, server, client):
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except OSError:
        return []
    names = (client.getpeercert() or {}).get("subjectAltName", ())
    return [str(name[1]) for name in names if name[0] in ("DNS", "IP Address")]


def _reload(files: TlsFiles) -> None:
    contents = [Path(path).read_bytes() for path in (files.authority, files.certificate, files.key)]
    if files not in _context_cache or _context_cache[files].contents != contents:
        clients = {protocol: _build_client_context(files, protocol) for protocol in (GRPC, HTTP)}
        servers = {asks: _build_server_context(files, asks_client=asks) for asks in (True, False)}
        _context_cache[files] = _SslContexts(contents, clients, servers)


def _build_client_context(files: TlsFiles, protocol: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = files.checks_name
    _load_certificates(context, files)
    context.set_alpn_protocols([protocol])
    return context


def _build_server_context(files: TlsFiles, *, asks_client: bool = False) -> ssl.SSLContext:
    """Build a server context.

    ALPN prefers HTTP/1.1, because clients that offer both protocols, such as curl, are not gRPC clients.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _load_certificates(context, files)
    if asks_client:
        context.verify_mode = ssl.CERT_REQUIRED
    context.set_alpn_protocols([HTTP, GRPC])
    return context


def _load_certificates(context: ssl.SSLContext, files: TlsFiles) -> None:
    context.load_verify_locations(files.authority)
    # The empty password stops OpenSSL from prompting on the terminal if the key is encrypted.
    context.load_cert_chain(files.certificate, files.key, password=b"")
