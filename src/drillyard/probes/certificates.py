"""What is wrong with the members' TLS files, found by handshakes in memory. No member is asked.

So it also explains a member that ended at its start, and members that we reach but that refuse each other.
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

_ROUNDS = 3  # of a handshake, until each side has checked the other


def certificate_problems(members: Iterable[Member], real: Collection[str] = ()) -> dict[str, str]:
    """A sentence for each member whose files cannot be used or are refused by a member. Only `real` members compare
    the names in a certificate with the address."""
    secured = [(member, TlsFiles(*member.tls_paths)) for member in members if member.tls_paths]
    unusable, refusal = cache(_unusable), cache(_refusal)
    problems = {member.name: why for member, files in secured if (why := unusable(files))}
    if problems:
        return problems
    # Each with its own authority first: one wrong authority refuses the certificates of all.
    for pairs in (zip(secured, secured, strict=True), product(secured, secured)):
        for (member, files), (other, trusted) in pairs:
            if why := refusal(files, trusted.authority, member.host if other.name in real else None):
                problems.setdefault(member.name, f"{files.certificate}, checked with {trusted.authority}: {why}")
        if problems:
            break
    return problems


def _unusable(files: TlsFiles) -> str:
    for path in (files.authority, files.certificate, files.key):
        try:
            Path(path).open("rb").close()
        except OSError as error:
            return f"{path} cannot be read: {error.strerror}"
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(files.authority)
    except OSError:
        return f"{files.authority} holds no certificate in PEM form"
    try:
        _context(ssl.PROTOCOL_TLS_CLIENT, files, files.authority)
    except OSError:
        return f"{files.certificate} and {files.key} are not a certificate and its unencrypted key in PEM form"
    return ""


def _context(protocol: int, files: TlsFiles, authority: str) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(authority)
    context.load_cert_chain(files.certificate, files.key, password="")
    return context


def _refusal(files: TlsFiles, authority: str, host: str | None) -> str:
    """Why whoever trusts this authority refuses the certificate, from a server or from a client."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        client = _context(ssl.PROTOCOL_TLS_CLIENT, files, authority)
        client.check_hostname = host is not None
        server = _context(ssl.PROTOCOL_TLS_SERVER, files, authority)
        sides = client.wrap_bio(back, there, server_hostname=host), server.wrap_bio(there, back, server_side=True)
        for side in sides * _ROUNDS:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return error.verify_message.rstrip(".")
    except OSError as error:
        return str(error)
    return ""
