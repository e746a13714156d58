"""Validates the members' TLS files with in-memory handshakes, without contacting any member.

This can explain why a member exited during start-up, or why reachable members reject each other's connections.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Collection, Iterable
from functools import cache
from itertools import product
from pathlib import Path

from drillyard.model.topology import Member
from drillyard.wire.tls import TlsFiles

_ROUNDS = 3  # handshake rounds needed for both sides to verify each other


def certificate_problems(members: Iterable[Member], real: Collection[str] = ()) -> dict[str, str]:
    """Return an error message for each member whose TLS files are unusable or would be rejected by a member.

    Only the members listed in `real` verify that a certificate matches the host name.
    """
    secured = [(member, TlsFiles(*member.tls_paths)) for member in members if member.tls_paths]
    unusable, refusal = cache(_check_tls_files), cache(_handshake_error)
    problems = {member.name: why for member, files in secured if (why := unusable(files))}
    if problems:
        return problems
    # Check each member against its own CA first. Otherwise one wrong CA file would make every certificate look bad.
    for pairs in (zip(secured, secured, strict=True), product(secured, secured)):
        for (member, files), (other, trusted) in pairs:
            if why := refusal(files, trusted.authority, member.host if other.name in real else None):
                problems.setdefault(member.name, f"{files.certificate}, checked with {trusted.authority}: {why}")
        if problems:
            break
    return problems


def _check_tls_files(files: TlsFiles) -> str:
    for path in (files.authority, files.certificate, files.key):
        try:
            Path(path).open("rb").close()
        except OSError as error:
            return f"{path} cannot be read: {error.strerror}"
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(files.authority)
    except OSError:
        return f"{files.authority} contains no PEM certificate"
    try:
        _make_ssl_context(ssl.PROTOCOL_TLS_CLIENT, files, files.authority)
    except OSError:
        return f"{files.certificate} and {files.key} are not a matching PEM certificate and unencrypted key"
    return ""


def _make_ssl_context(protocol: int, files: TlsFiles, authority: str) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(authority)
    context.load_cert_chain(files.certificate, files.key, password="")
    return context


def _handshake_error(files: TlsFiles, authority: str, host: str | None) -> str:
    """Verify a certificate against `authority` for both server and client use.

    Return the error, or "" if it is valid.
    """
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        client = _make_ssl_context(ssl.PROTOCOL_TLS_CLIENT, files, authority)
        client.check_hostname = host is not None
        server = _make_ssl_context(ssl.PROTOCOL_TLS_SERVER, files, authority)
        sides = client.wrap_bio(back, there, server_hostname=host), server.wrap_bio(there, back, server_side=True)
        for side in sides * _ROUNDS:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return error.verify_message.rstrip(".")
    except OSError as error:
        return str(error)
    return ""
