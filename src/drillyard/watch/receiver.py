"""Validate the URL of an alert receiver and POST JSON to it."""

from __future__ import annotations

from dataclasses import dataclass
from urllib.parse import urlsplit

from drillyard.clients.calls import CallFailed
from drillyard.clients.http import HttpClient
from drillyard.errors import Misuse

RESPONSE_TIMEOUT_S = 5.0
TOO_MANY_REQUESTS = 429
PORTS = {"http": 80, "https": 443}


class DeliveryFailed(Exception):
    """A delivery failed. `may_repeat` is True if the request was never sent or the server returned 429 or 5xx."""

    def __init__(self, why: str, *, may_repeat: bool) -> None:
        super().__init__(why)
        self.why = why
        self.may_repeat = may_repeat


@dataclass(frozen=True, slots=True)
class AlertReceiver:
    address: str
    path: str  # includes the query string
    is_tls: bool

    @classmethod
    def from_url(cls, url: str) -> AlertReceiver:
        example = "use a URL such as http://127.0.0.1:8080/alerts"
        try:
            parts = urlsplit(url)
            host, port = parts.hostname, parts.port
        except ValueError as error:
            raise Misuse(f"the URL is invalid: {error}", example) from None
        if parts.scheme not in PORTS or not host:
            raise Misuse("the URL must begin with http:// or https:// and a host", example)
        if parts.username is not None:
            raise Misuse("the URL must not contain a user name", example)
        if not url.isascii() or not url.isprintable() or " " in url:
            raise Misuse("the URL has characters that must be percent-encoded", example)
        if not all(0 < len(label) < 64 for label in host.removesuffix(".").split(".")):
            raise Misuse("the URL has an invalid host name", example)
        if port == 0:
            raise Misuse("the URL's port must be between 1 and 65535", example)
        path = f"{parts.path or '/'}{'?' if parts.query else ''}{parts.query}"
        host = f"[{host}]" if ":" in host else host
        return cls(f"{host}:{port or PORTS[parts.scheme]}", path, parts.scheme == "https")

    async def post(self, body: object) -> None:
        """POST `body` as JSON. Raises `DeliveryFailed` unless the server returns a 2xx status."""
        client = HttpClient(self.address, is_tls=self.is_tls)
        try:
            answer = await client.send("POST", self.path, body, timeout_s=RESPONSE_TIMEOUT_S)
        except CallFailed as failed:
            raise DeliveryFailed(failed.text, may_repeat=not failed.is_sent) from failed
        finally:
            client.close()
        if not 200 <= answer.status < 300:
            may_repeat = answer.status >= 500 or answer.status == TOO_MANY_REQUESTS
            raise DeliveryFailed(f"{self.address} returned HTTP {answer.status}", may_repeat=may_repeat)
