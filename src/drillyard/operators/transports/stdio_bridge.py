"""MCP over stdio for a trial's server: `python -m drillyard.operators.transports.stdio_bridge URL` posts each line, and prints answers.

Rules: standard library only, because a copy of this file runs where Drillyard is not visible. The server keeps no state
of a connection and answers with plain JSON.
"""

from __future__ import annotations

import json
import sys
import threading
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import urlsplit

VERSION = "io.modelcontextprotocol/protocolVersion"  # in each request, from the protocol's version of 2026 on
ANSWER_S = 120.0
PARSE_ERROR, INTERNAL_ERROR = -32700, -32603
_printing = threading.Lock()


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
    with closing(HTTPConnection(parts.netloc, timeout=ANSWER_S)) as connection:
        connection.request("POST", parts.path, line, headers)
        return connection.getresponse().read()


def _error(code: int, text: str) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "error": {"code": code, "message": text}}


def _answer(url: str, line: bytes) -> dict[str, Any] | None:
    try:
        message = json.loads(line)
        headers = _headers(message)
    except (ValueError, AttributeError, KeyError, TypeError):
        return _error(PARSE_ERROR, "the line is no JSON-RPC message") | {"id": None}
    if "id" not in message:
        return None  # a notification changes nothing at a server without state
    try:
        answer: dict[str, Any] = json.loads(_post(url, line, headers))
    except (OSError, HTTPException) as error:
        answer = _error(INTERNAL_ERROR, f"no trial is served at {url} ({error}); the run is over, or has not begun")
    except ValueError:
        answer = _error(INTERNAL_ERROR, f"{url} refused the request, or is not the address of a trial")
    return answer | {"id": message["id"]}


def _pass_on(url: str, line: bytes) -> None:
    if (answer := _answer(url, line)) is not None:
        with _printing:
            print(json.dumps(answer), flush=True)


def main(arguments: list[str]) -> None:
    if len(arguments) != 1 or not arguments[0].startswith("http://"):
        sys.exit("give the address that `drillyard drill run --operator mcp` prints, such as http://127.0.0.1:8700/mcp")
    for line in sys.stdin.buffer:
        if line.strip():
            threading.Thread(target=_pass_on, args=(arguments[0], line)).start()


if __name__ == "__main__":
    main(sys.argv[1:])
