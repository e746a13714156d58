"""Shared code for PD's HTTP routes: request parsing, and responses and errors formatted like real PD's.

Each group of routes is a subclass of `RouteGroup`. An `HttpRoute` declares whether it needs a bootstrapped cluster.
`PdHttp` enforces that requirement and forwards requests to the leader. A write gets its response once it has been
applied, or a "not leader" error if leadership is lost first.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence

from msgspec import Struct

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.routes.go_errors import (
    InvalidJson,
    parse_json,
    quote_char,
    unmarshal_error_details,
    unmarshal_error_message,
)
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.config_schema import SettingRefused, json_kind
from drillyard.emulator.placement.etcd_keys import TTL_CONFIG_PREFIX
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import UndeterminedOutcome
from drillyard.emulator.placement.views import Json, go_json
from drillyard.emulator.raft.types import ProposalDropped
from drillyard.system import environment
from drillyard.wire import drillpb, etcdserverpb

V1 = "/pd/api/v1"
NOT_BOOTSTRAPPED = "[PD:cluster:ErrNotBootstrapped]TiKV cluster not bootstrapped, please start TiKV first"
JSON_TYPE = "application/json; charset=UTF-8"
BYTES_TYPE = "application/octet-stream"
HandlerResult = HttpResponse | Awaitable[HttpResponse]
Handler = Callable[[HttpRequest], HandlerResult]
ClusterHandler = Callable[[HttpRequest, PdLeadership], HandlerResult]


class HttpRoute(Struct, frozen=True):
    """An HTTP route. Set `cluster_handler` if the route needs a bootstrapped cluster, and `handler` otherwise."""

    method: str
    pattern: str
    handler: Handler | None = None
    cluster_handler: ClusterHandler | None = None


class HttpRefused(Exception):
    """Raised anywhere in a handler to abort the request with the given response."""

    def __init__(self, response: HttpResponse) -> None:
        super().__init__(str(response.status))
        self.response = response


class RouteGroup:
    """Base class for a group of related HTTP routes."""

    def __init__(self, member: PdMember) -> None:
        self._member = member

    def routes(self) -> Sequence[HttpRoute]:
        raise NotImplementedError

    @property
    def _cluster(self) -> ClusterState:
        return self._member.consensus.cluster

    async def _submit_command(self, command: drillpb.PdCommand) -> CommandOutcome:
        """Submit a command and return its outcome. Raises `HttpRefused` if leadership is lost first."""
        try:
            return await self._member.consensus.submit(command)
        except (ProposalDropped, UndeterminedOutcome) as error:
            raise HttpRefused(json_response(f"not leader: {error}", 500)) from error

    async def _save_ttl_settings(self, values: Mapping[str, Json], span_s: int) -> None:
        """Store settings that expire after `span_s` seconds. A TTL of 0 deletes them."""
        for name, value in values.items():
            key, lease = TTL_CONFIG_PREFIX + name.encode(errors="replace"), 1 + environment.random().getrandbits(62)
            text = value if isinstance(value, str) else json.dumps(value).removesuffix(".0")
            put = etcdserverpb.PutRequest(key=key, value=text.encode(errors="replace"), lease=lease)
            if span_s > 0:
                grant = drillpb.EtcdCommand.Grant(id=lease, ttl_s=span_s)
                commands = [drillpb.EtcdCommand(grant=grant), drillpb.EtcdCommand(put=put.SerializeToString())]
            else:
                commands = [
                    drillpb.EtcdCommand(delete_range=etcdserverpb.DeleteRangeRequest(key=key).SerializeToString())
                ]
            for command in commands:
                await self._submit_command(drillpb.PdCommand(etcd=command))


def json_response(value: Json, status: int = 200) -> HttpResponse:
    return HttpResponse(status, go_json(value), JSON_TYPE)


def text_response(text: str, status: int = 200) -> HttpResponse:
    return HttpResponse(status, text.encode(), "text/plain; charset=UTF-8")


def compact_json_response(value: Json) -> HttpResponse:
    return HttpResponse(200, go_json(value, indent=0), BYTES_TYPE)


def read_json(request: HttpRequest) -> Json:
    """Parse the request body as JSON. Raises `HttpRefused` if it is invalid."""
    try:
        return parse_json(request.body)
    except InvalidJson as error:
        raise HttpRefused(bad_input_response(error.mistake.message, error.mistake.data)) from error


def read_object(request: HttpRequest, wanted: str = "map[string]interface {}") -> dict[str, Json]:
    """Parse the request body as a JSON object. `wanted` is the Go type name for error messages."""
    value = read_json(request)
    if value is not None and not isinstance(value, dict):
        raise _body_type_error(request, value, wanted)
    return value or {}


def read_string(request: HttpRequest) -> str:
    """Parse the request body as a JSON string."""
    value = read_json(request)
    if not isinstance(value, str):
        raise _body_type_error(request, value, "string")
    return value


def read_string_map(request: HttpRequest) -> dict[str, str]:
    """Parse the request body as a JSON object with string values."""
    value = read_object(request, "map[string]string")
    for name, each in value.items():
        if not isinstance(each, str):
            raise _map_value_type_error(request, name, each, "string")
    return value


def read_int_map(request: HttpRequest, kind: str = "int64") -> dict[str, int]:
    """Parse the request body as a JSON object with integer values. `kind` is the Go type name for error messages."""
    value = read_object(request, f"map[string]{kind}")
    for name, each in value.items():
        if isinstance(each, bool) or not isinstance(each, int) or abs(each) >= 1 << 63:
            raise _map_value_type_error(request, name, each, kind)
    return value


def _map_value_type_error(request: HttpRequest, name: str, value: Json, wanted: str) -> HttpRefused:
    """Build Go's unmarshal error for a map value of the wrong type."""
    kind = json_kind(value)
    shown = f"number {json.dumps(value)}" if kind == "number" and wanted != "string" else kind
    message = f"json: cannot unmarshal {shown} into Go value of type {wanted}"
    return HttpRefused(bad_input_response(message, unmarshal_error_details(request.body, name, value, shown, "")))


def read_list(request: HttpRequest, wanted: str) -> list[Json]:
    """Parse the request body as a JSON array. `wanted` is the Go type name for error messages."""
    value = read_json(request)
    if value is not None and not isinstance(value, list):
        raise _body_type_error(request, value, wanted)
    return value or []


def read_objects(request: HttpRequest) -> list[dict[str, Json]]:
    """Parse the request body as a JSON array of objects."""
    value = read_list(request, "[]map[string]interface {}")
    for each in value:
        if not isinstance(each, dict):
            raise _body_type_error(request, each, "map[string]interface {}")
    return value


def read_string_list(request: HttpRequest) -> list[str]:
    """Parse the request body as a JSON array of strings."""
    value = read_json(request)
    if not isinstance(value, list):
        raise _body_type_error(request, value, "[]string")
    for each in value:
        if not isinstance(each, str):
            raise _body_type_error(request, each, "string")
    return value


def _body_type_error(request: HttpRequest, value: Json, wanted: str) -> HttpRefused:
    """Build Go's unmarshal error for a request body of the wrong JSON type."""
    text = request.body.decode("utf-8", "replace").rstrip()
    offset = 1 + len(text) - len(text.lstrip()) if isinstance(value, list | dict) else len(text)
    data = {"Value": json_kind(value), "Type": {}, "Offset": offset, "Struct": "", "Field": ""}
    return HttpRefused(bad_input_response(unmarshal_error_message(value, wanted), data))


def bad_input_response(message: str, data: Json = None) -> HttpResponse:
    """Return a 400 response in PD's structured error format, for an invalid path or body."""
    shaped = json_response({"code": "input", "msg": message, "data": data or {}}, 400)
    return HttpResponse(shaped.status, shaped.body, shaped.content_type, (("TiDB-Error-Code", "input"),))


def field_type_error(request: HttpRequest, given: Json, refused: SettingRefused, structure: str) -> HttpRefused:
    """Build Go's unmarshal error for a struct field of the wrong type."""
    if not refused.kind:
        return HttpRefused(internal_error(str(refused)))
    data = unmarshal_error_details(request.body, refused.name, given.get(refused.name), refused.kind, structure)
    return HttpRefused(bad_input_response(str(refused), data))


def internal_error(message: str) -> HttpResponse:
    """Return a 500 response in PD's structured error format, with the generic code "internal"."""
    shaped = json_response({"code": "internal", "msg": message, "data": {}}, 500)
    return HttpResponse(shaped.status, shaped.body, shaped.content_type, (("TiDB-Error-Code", "internal"),))


def parse_store_id(request: HttpRequest) -> int:
    """Parse the store ID in the request path. Raises `HttpRefused` if it is invalid."""
    store_id = parse_uint(request.params["id"])
    if store_id is None:
        raise HttpRefused(bad_input_response(invalid_uint_message(request.params["id"])))
    return store_id


def parse_uint(text: str) -> int | None:
    digits = text.lstrip("0") or text[:1]  # strip leading zeros, because int() rejects very long strings
    return (
        int(digits) if digits.isascii() and digits.isdigit() and len(digits) <= 20 and int(digits) < 1 << 64 else None
    )


def parse_int(text: str) -> int | None:
    """Parse a signed integer like Go's `strconv.Atoi`. Return None if it is invalid."""
    digits = text[1:] if text[:1] in ("+", "-") else text
    found = parse_uint(digits)
    return None if found is None or found >= 1 << 63 else -found if text[0] == "-" else found


def invalid_uint_message(text: str) -> str:
    wrong = "value out of range" if text.isascii() and text.isdigit() else "invalid syntax"
    return f"strconv.ParseUint: parsing {json.dumps(text)}: {wrong}"


def invalid_uint_response(text: str) -> HttpResponse:
    return json_response(invalid_uint_message(text), 400)


def invalid_int_response(text: str) -> HttpResponse:
    """Return a 400 response with Go's `strconv.Atoi` error. For the `ParseUint` error, use `invalid_uint_response`."""
    return json_response(f"strconv.Atoi: parsing {json.dumps(text)}: invalid syntax", 400)


def decode_hex(text: str) -> bytes:
    """Decode a hex-encoded key. Raises `ValueError` with Go's error message if it is invalid."""
    wrong = next((letter for letter in text if letter not in "0123456789abcdefABCDEF"), None)
    if wrong is not None:
        raise ValueError(f"encoding/hex: invalid byte: U+{ord(wrong):04X} {quote_char(wrong)}")
    if len(text) % 2:
        raise ValueError("encoding/hex: odd length hex string")
    return bytes.fromhex(text)
