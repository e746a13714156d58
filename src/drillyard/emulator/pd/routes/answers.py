"""How PD answers over HTTP: JSON as the real one writes it, its errors, and what every room of routes is built on.

Rules: a `HttpRoute` says whether it needs a bootstrapped cluster; `PdHttp` sees to that, and to who answers. A room is
a class that gives its routes. A command is answered when it is settled, and a loss of leadership is an answer of its
own.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence

from msgspec import Struct

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.routes.go import NoJson, json_of, quoted, wrong_field, wrong_kind
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.etcd_keys import TEMPORARY
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import Undetermined
from drillyard.emulator.placement.sections import SettingRefused, json_kind
from drillyard.emulator.placement.views import Json, go_json
from drillyard.emulator.raft.types import ProposalDropped
from drillyard.system import environment
from drillyard.wire import drillpb, etcdserverpb

V1 = "/pd/api/v1"
NOT_BOOTSTRAPPED = "[PD:cluster:ErrNotBootstrapped]TiKV cluster not bootstrapped, please start TiKV first"
JSON_TYPE = "application/json; charset=UTF-8"
BYTES_TYPE = "application/octet-stream"
Answer = HttpResponse | Awaitable[HttpResponse]
Handler = Callable[[HttpRequest], Answer]
ClusterHandler = Callable[[HttpRequest, PdLeadership], Answer]


class HttpRoute(Struct, frozen=True):
    """One path. `handler` serves without a cluster, `cluster_handler` only once there is one."""

    method: str
    pattern: str
    handler: Handler | None = None
    cluster_handler: ClusterHandler | None = None


class HttpRefused(Exception):
    """A request that ends with this answer, from wherever it was found out."""

    def __init__(self, response: HttpResponse) -> None:
        super().__init__(str(response.status))
        self.response = response


class Routes:
    """Some of PD's paths."""

    def __init__(self, member: PdMember) -> None:
        self._member = member

    def routes(self) -> Sequence[HttpRoute]:
        raise NotImplementedError

    @property
    def _cluster(self) -> ClusterState:
        return self._member.consensus.cluster

    async def _settle(self, command: drillpb.PdCommand) -> CommandOutcome:
        """The outcome of a command; `HttpRefused` if the leadership was lost on the way."""
        try:
            return await self._member.consensus.submit(command)
        except (ProposalDropped, Undetermined) as error:
            raise HttpRefused(answer_json(f"not leader: {error}", 500)) from error

    async def _keep_for_a_while(self, values: Mapping[str, Json], span_s: int) -> None:
        """Keep temporary settings for so many seconds. With 0 seconds they are deleted."""
        for name, value in values.items():
            key, lease = TEMPORARY + name.encode(errors="replace"), 1 + environment.random().getrandbits(62)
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
                await self._settle(drillpb.PdCommand(etcd=command))


def answer_json(value: Json, status: int = 200) -> HttpResponse:
    return HttpResponse(status, go_json(value), JSON_TYPE)


def answer_text(text: str, status: int = 200) -> HttpResponse:
    return HttpResponse(status, text.encode(), "text/plain; charset=UTF-8")


def answer_compact(value: Json) -> HttpResponse:
    return HttpResponse(200, go_json(value, indent=0), BYTES_TYPE)


def read_json(request: HttpRequest) -> Json:
    """The JSON of a body; `HttpRefused` if it is none."""
    try:
        return json_of(request.body)
    except NoJson as error:
        raise HttpRefused(bad_input(error.mistake.message, error.mistake.data)) from error


def read_object(request: HttpRequest, wanted: str = "map[string]interface {}") -> dict[str, Json]:
    """A body that has to be a JSON object; `wanted` is PD's type for it."""
    value = read_json(request)
    if value is not None and not isinstance(value, dict):
        raise _refused_kind(request, value, wanted)
    return value or {}


def read_text(request: HttpRequest) -> str:
    """A body that has to be a JSON string."""
    value = read_json(request)
    if not isinstance(value, str):
        raise _refused_kind(request, value, "string")
    return value


def read_texts_by_name(request: HttpRequest) -> dict[str, str]:
    """A body that has to be a JSON object of texts."""
    value = read_object(request, "map[string]string")
    for name, each in value.items():
        if not isinstance(each, str):
            raise _refused_value(request, name, each, "string")
    return value


def read_wholes_by_name(request: HttpRequest, kind: str = "int64") -> dict[str, int]:
    """A body that has to be a JSON object of whole numbers, which are of PD's type `kind`."""
    value = read_object(request, f"map[string]{kind}")
    for name, each in value.items():
        if isinstance(each, bool) or not isinstance(each, int) or abs(each) >= 1 << 63:
            raise _refused_value(request, name, each, kind)
    return value


def _refused_value(request: HttpRequest, name: str, value: Json, wanted: str) -> HttpRefused:
    """A value in an object that is of another kind than all are wanted to be."""
    kind = json_kind(value)
    shown = f"number {json.dumps(value)}" if kind == "number" and wanted != "string" else kind
    message = f"json: cannot unmarshal {shown} into Go value of type {wanted}"
    return HttpRefused(bad_input(message, wrong_field(request.body, name, value, shown, "")))


def read_list(request: HttpRequest, wanted: str) -> list[Json]:
    """A body that has to be a JSON list; `wanted` is PD's type for it."""
    value = read_json(request)
    if value is not None and not isinstance(value, list):
        raise _refused_kind(request, value, wanted)
    return value or []


def read_objects(request: HttpRequest) -> list[dict[str, Json]]:
    """A body that has to be a JSON list of objects."""
    value = read_list(request, "[]map[string]interface {}")
    for each in value:
        if not isinstance(each, dict):
            raise _refused_kind(request, each, "map[string]interface {}")
    return value


def read_texts(request: HttpRequest) -> list[str]:
    """A body that has to be a JSON list of texts."""
    value = read_json(request)
    if not isinstance(value, list):
        raise _refused_kind(request, value, "[]string")
    for each in value:
        if not isinstance(each, str):
            raise _refused_kind(request, each, "string")
    return value


def _refused_kind(request: HttpRequest, value: Json, wanted: str) -> HttpRefused:
    """JSON of another kind than the one that is wanted, as Go's decoder reports it."""
    text = request.body.decode("utf-8", "replace").rstrip()
    offset = 1 + len(text) - len(text.lstrip()) if isinstance(value, list | dict) else len(text)
    data = {"Value": json_kind(value), "Type": {}, "Offset": offset, "Struct": "", "Field": ""}
    return HttpRefused(bad_input(wrong_kind(value, wanted), data))


def bad_input(message: str, data: Json = None) -> HttpResponse:
    """A mistake in a path or body, in the shape that PD gives coded errors."""
    shaped = answer_json({"code": "input", "msg": message, "data": data or {}}, 400)
    return HttpResponse(shaped.status, shaped.body, shaped.content_type, (("TiDB-Error-Code", "input"),))


def refused_field(request: HttpRequest, given: Json, refused: SettingRefused, structure: str) -> HttpRefused:
    """A field of a body whose value has another type, as Go's decoder reports it."""
    if not refused.kind:
        return HttpRefused(internal_error(str(refused)))
    data = wrong_field(request.body, refused.name, given.get(refused.name), refused.kind, structure)
    return HttpRefused(bad_input(str(refused), data))


def internal_error(message: str) -> HttpResponse:
    """An error without a code of its own, in the shape of coded ones."""
    shaped = answer_json({"code": "internal", "msg": message, "data": {}}, 500)
    return HttpResponse(shaped.status, shaped.body, shaped.content_type, (("TiDB-Error-Code", "internal"),))


def store_id_of(request: HttpRequest) -> int:
    """The id in a path that names a store."""
    store_id = number(request.params["id"])
    if store_id is None:
        raise HttpRefused(bad_input(not_a_number(request.params["id"])))
    return store_id


def number(text: str) -> int | None:
    digits = text.lstrip("0") or text[:1]  # Python refuses to read thousands of digits
    return (
        int(digits) if digits.isascii() and digits.isdigit() and len(digits) <= 20 and int(digits) < 1 << 64 else None
    )


def signed_number(text: str) -> int | None:
    """As Go's Atoi reads it."""
    digits = text[1:] if text[:1] in ("+", "-") else text
    found = number(digits)
    return None if found is None or found >= 1 << 63 else -found if text[0] == "-" else found


def not_a_number(text: str) -> str:
    wrong = "value out of range" if text.isascii() and text.isdigit() else "invalid syntax"
    return f"strconv.ParseUint: parsing {json.dumps(text)}: {wrong}"


def bad_number(text: str) -> HttpResponse:
    return answer_json(not_a_number(text), 400)


def bad_count(text: str) -> HttpResponse:
    """Go has two readers of numbers, and PD uses both: this is how the other one complains."""
    return answer_json(f"strconv.Atoi: parsing {json.dumps(text)}: invalid syntax", 400)


def bytes_of_hex(text: str) -> bytes:
    """The bytes of a key in hex; ValueError in the words of Go's decoder."""
    wrong = next((letter for letter in text if letter not in "0123456789abcdefABCDEF"), None)
    if wrong is not None:
        raise ValueError(f"encoding/hex: invalid byte: U+{ord(wrong):04X} {quoted(wrong)}")
    if len(text) % 2:
        raise ValueError("encoding/hex: odd length hex string")
    return bytes.fromhex(text)
