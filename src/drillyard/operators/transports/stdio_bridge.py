"""Connects a stdio-only MCP client to a trial's HTTP server.

Usage: python -m drillyard.operators.transports.stdio_bridge URL

Each line on stdin is posted to the URL, and the response is printed on stdout. This works because the server is
stateless and responds with plain JSON. This file may import only the standard library, because a copy of it runs in
sandboxes where Drillyard is not available.
"""

from __future__ import annotations

import json
import sys
import threading
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import urlsplit

VERSION = "io.modelcontextprotocol/protocolVersion"  # sent with every request since the 2026 protocol version
REQUEST_TIMEOUT_S = 120.0
PARSE_ERROR, INTERNAL_ERROR = -32700, -32603
_stdout_lock = threading.Lock()


def _headers(message: dict[str, Any]) -> dict[str, str]:
    headers = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream"}
    params = message.get("params") or {}
    if version := (params.get("_meta") or {}).get(VERSION):
        headers |= {"MCP-Protocol-Version": version, "Mcp-Method": message["method"]}
        if "name" in params:
            headers["Mcp-Name"] = params["name"]
    return headers


def _post(url: str, line: bytes, headers: dict[str, str]) -> bytes:
    parts = urlsplit(url)
    with closing(HTTPConnection(parts.netloc, timeout=REQUEST_TIMEOUT_S)) as connection:
        connection.request("POST", parts.path, line, headers)
        return connection.getresponse().read()


def _error(code: int, text: str) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "error": {"code": code, "message": text}}


def _forward_request(url: str, line: bytes) -> dict[str, Any] | None:
    try:
        message = json.loads(line)
        headers = _headers(message)
    except (ValueError, AttributeError, KeyError, TypeError):
        return _error(PARSE_ERROR, "the line is not a valid JSON-RPC message") | {"id": None}
    if "id" not in message:
        return None  # notifications have no effect on a stateless server
    try:
        answer: dict[str, Any] = json.loads(_post(url, line, headers))
    except (OSError, HTTPException) as error:
        answer = _error(
            INTERNAL_ERROR, f"cannot reach a trial at {url} ({error}); the run has ended or has not started yet"
        )
    except ValueError:
        answer = _error(INTERNAL_ERROR, f"{url} rejected the request or is not a trial's MCP URL")
    return answer | {"id": message["id"]}


def _forward_and_print(url: str, line: bytes) -> None:
    if (answer := _forward_request(url, line)) is not None:
        with _stdout_lock:
            print(json.dumps(answer), flush=True)


def main(arguments: list[str]) -> None:
    if len(arguments) != 1 or not arguments[0].startswith("http://"):
        sys.exit("pass the URL printed by `drillyard drill run --operator mcp`, such as http://127.0.0.1:8700/mcp")
    for line in sys.stdin.buffer:
        if line.strip():
            threading.Thread(target=_forward_and_print, args=(arguments[0], line)).start()


if __name__ == "__main__":
    main(sys.argv[1:])
