"""Parse a TOML topology and validate it with pydantic.

A topology gives either a count (`pd = 3`) or one `[[pd]]` table per member, and likewise for `tikv`. Errors identify
the invalid field and suggest the closest match for an unknown key. The caller reads the file from disk.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any, Literal

from pydantic import BaseModel, ConfigDict, Field, StrictInt, ValidationError

from drillyard.inputs.documents import KeyPath, format_path, parse_toml
from drillyard.inputs.limits import MAX_PROBLEMS, MAX_SETTINGS, MAX_TABLES, BadInput, short_repr
from drillyard.inputs.records import closest_names, suggest
from drillyard.inputs.toml_lines import TomlLines
from drillyard.model.topology import Member, Profile, Purpose, Role, Topology, TopologyError, TopologyProblem, flatten


def _to_kebab_case(name: str) -> str:
    return name.replace("_", "-")


class _Table(BaseModel):
    model_config = ConfigDict(extra="forbid", alias_generator=_to_kebab_case)


class _MemberTable(_Table):
    name: str | None = None
    host: str | None = None
    client_port: StrictInt | None = None
    flags: list[str] = []
    config: dict[str, Any] = {}


class _PdTable(_MemberTable):
    peer_port: StrictInt | None = None


class _TikvTable(_MemberTable):
    status_port: StrictInt | None = None


class _TopologyFile(_Table):
    profile: Literal["laptop", "upstream"] | None = None
    host: str = "127.0.0.1"
    pd: StrictInt | list[_PdTable] = Field(default=3)
    tikv: StrictInt | list[_TikvTable] = Field(default=3)
    pd_config: dict[str, Any] = {}
    tikv_config: dict[str, Any] = {}


def _keys_of(table: type[_Table]) -> list[str]:
    return [_to_kebab_case(name) for name in table.model_fields]


_MEMBER_TABLES: dict[str, type[_Table]] = {"pd": _PdTable, "tikv": _TikvTable}
_TOP_LEVEL_KEYS = frozenset(_keys_of(_TopologyFile))
_MEMBER_KEYS = frozenset(key for table in _MEMBER_TABLES.values() for key in _keys_of(table))
# The larger sections of each server's configuration. The other server has no section of the same name.
_SECTIONS = {
    "pd": ("schedule", "replication", "replication-mode", "pd-server", "label-property"),
    "tikv": (
        *("server", "storage", "raftstore", "rocksdb", "raftdb", "raft-engine", "readpool", "coprocessor"),
        *("pessimistic-txn", "gc", "split", "resolved-ts", "quota", "cdc", "import", "backup"),
    ),
}


def parse_topology(text: str, source: str = "topology file", usual: Profile = Profile.LAPTOP) -> Topology:
    """Parse TOML text into a topology, or raise TopologyError with the problems found.

    `source` identifies the input in errors that do not refer to a field. `usual` is the default profile.
    """
    try:
        raw = parse_toml(text, "the file")
    except BadInput as error:
        raise TopologyError([TopologyProblem(source, error.problem, error.fix or "fix that line")]) from error
    if misplaced := list(islice(_find_misplaced_keys(raw), MAX_PROBLEMS)):
        lines = TomlLines(text)
        raise TopologyError([_describe_misplaced_key(path, lines.line_of(path)) for path in misplaced])
    try:
        file = _TopologyFile.model_validate(raw)
    except ValidationError as error:
        raise TopologyError([_to_problem(one) for one in _relevant_errors(error)[:MAX_PROBLEMS]]) from error
    # Validate the member counts before building the members.
    Topology.of(file.pd if isinstance(file.pd, int) else 1, file.tikv if isinstance(file.tikv, int) else 1)
    members = [*_build_members(file, Role.PD), *_build_members(file, Role.TIKV)]
    return Topology(tuple(members), usual if file.profile is None else Profile(file.profile))


def _find_misplaced_keys(value: object, path: KeyPath = ()) -> Iterator[KeyPath]:
    """Yield the path of each topology key that is in the wrong table.

    In TOML, a key belongs to the last table header above it. Server settings are passed on unchecked, so a `tikv = 5`
    at the end of a file would otherwise become a setting, and the cluster would get the default number of stores.
    """
    if isinstance(value, list):
        for index, item in enumerate(value):
            yield from _find_misplaced_keys(item, (*path, index))
    elif isinstance(value, dict):
        for key, item in value.items():
            if _is_misplaced(key, item, path):
                yield (*path, key)
            else:
                yield from _find_misplaced_keys(item, (*path, key))


def _server_of_misplaced_setting(path: KeyPath) -> str | None:
    """Return the role that a setting is for, if it is among the settings of the other role."""
    match path:
        case ("pd-config" | "tikv-config" as table, str(key)) | ("pd" | "tikv" as table, int(), "config", str(key)):
            other = "tikv" if str(table).startswith("pd") else "pd"
            return other if key.partition(".")[0] in _SECTIONS[other] else None
    return None


def _is_misplaced(key: str, value: object, table: KeyPath) -> bool:
    if _server_of_misplaced_setting((*table, key)):
        return True
    if key not in _TOP_LEVEL_KEYS | _MEMBER_KEYS:
        return False
    match table:
        case ():
            return key not in _TOP_LEVEL_KEYS
        case ("pd" | "tikv", int()):
            return key not in _MEMBER_KEYS
        case ("pd-config" | "tikv-config", *_) | ("pd" | "tikv", int(), "config", *_):
            if str(table[-1]).rpartition(".")[2] == "labels" and isinstance(value, str):
                # Labels have free names, and `host` is a usual one.
                return key == "profile" and value in [profile.value for profile in Profile]
            return not (key == "pd" and isinstance(value, dict))  # TiKV's own configuration has a [pd] table
    return False  # the table itself is invalid, which validation reports


def _describe_misplaced_key(path: KeyPath, line: int) -> TopologyProblem:
    key, places = path[-1], []
    if role := _server_of_misplaced_setting(path):
        places.append(f"below [{role}-config]")
    if key in _TOP_LEVEL_KEYS:
        places.append("above the file's first [table] line")
    if headers := [f"[[{role}]]" for role, table in _MEMBER_TABLES.items() if key in _keys_of(table)]:
        places.append(f"directly below a member's {' or '.join(headers)} line")
    table = f"in the table {format_path(path[:-1])}" if path[:-1] else "outside any table"
    return TopologyProblem(
        format_path(path), f"misplaced key: line {line} is {table}", f"move `{key}` {', or '.join(places)}"
    )


def _build_members(file: _TopologyFile, role: Role) -> list[Member]:
    tables = file.pd if role is Role.PD else file.tikv
    shared = flatten(file.pd_config if role is Role.PD else file.tikv_config)
    if len(shared) > MAX_SETTINGS:
        raise TopologyError(
            [TopologyProblem(f"{role.value}-config", f"more than {MAX_SETTINGS} settings", "use fewer settings")]
        )
    if isinstance(tables, list) and len(tables) > MAX_TABLES:
        raise TopologyError([TopologyProblem(role.value, f"more than {MAX_TABLES} tables", "use fewer members")])
    if isinstance(tables, int):
        return [Member(f"{role.value}{at}", role, file.host, config=shared) for at in range(tables)]
    members = []
    for at, table in enumerate[_PdTable | _TikvTable](tables):
        second = table.peer_port if isinstance(table, _PdTable) else table.status_port
        wished = {Purpose.CLIENT: table.client_port, Purpose.PEER if role is Role.PD else Purpose.STATUS: second}
        ports = {purpose: port for purpose, port in wished.items() if port is not None}
        name = f"{role.value}{at}" if table.name is None else table.name
        host = file.host if table.host is None else table.host
        config = {**shared, **flatten(table.config)}
        members.append(Member(name, role, host, ports, tuple(table.flags), config))
    return members


def _relevant_errors(error: ValidationError) -> list[dict[str, Any]]:
    """Return the validation errors, omitting those from the irrelevant branch of an `int | list` field.

    pydantic reports an error for each branch of the union. For a list, the error "not an integer" is omitted. For any
    other invalid value, the error "not a list" is omitted.
    """
    found: list[dict[str, Any]] = [dict(one) for one in error.errors()]
    meant = [one for one in found if one["type"] != "int_type" or not isinstance(one["input"], list)] or found
    counts = {one["loc"][0] for one in meant if one["type"] == "int_type"}
    return [one for one in meant if one["type"] != "list_type" or one["loc"][0] not in counts]


def _to_problem(error: dict[str, Any]) -> TopologyProblem:
    # Drop the union branch names that pydantic adds to the path. They do not appear in the user's file.
    path = [part for part in error["loc"] if not (isinstance(part, str) and ("[" in part or part in ("int", "str")))]
    where = format_path(tuple(path))
    if error["type"] == "extra_forbidden":
        table = _MEMBER_TABLES.get(str(path[0]), _TopologyFile) if len(path) > 1 else _TopologyFile
        key, known = str(path[-1]), _keys_of(table)
        fix = suggest(key, known) if closest_names(key, known) else f"valid keys: {', '.join(known)}"
        return TopologyProblem(where, "unknown key", fix)
    return TopologyProblem(where, f"{short_repr(error['input'])} is not valid here", _suggest_fix(error))


def _suggest_fix(error: dict[str, Any]) -> str:
    kinds = {"int_type": "write a whole number", "string_type": "write a string", "list_type": "write a list of tables"}
    kinds["model_type"] = "write a table"
    if error["type"] == "literal_error":
        return f"write one of {error['ctx']['expected']}"
    return kinds.get(error["type"], str(error["msg"]).lower())
