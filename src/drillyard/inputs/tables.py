"""Check a TOML document against a msgspec schema, collecting every problem where msgspec stops at the first."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from functools import cache, reduce
from operator import or_
from types import UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import msgspec
from msgspec import Struct
from msgspec.structs import FieldInfo

from drillyard.errors import DrillyardError
from drillyard.inputs.documents import KeyPath, format_path
from drillyard.inputs.limits import MAX_LOCATED_PROBLEMS, short_repr
from drillyard.inputs.records import closest_names, describe_wrong_value, suggest


class TooManyProblems(Exception):
    """Checking stopped, because there are more than `MAX_LOCATED_PROBLEMS` problems."""


class Problems:
    """The first problem of each value in a document."""

    def __init__(self) -> None:
        self.by_path: dict[KeyPath, str] = {}
        self.warnings: dict[KeyPath, str] = {}  # probable mistakes that do not make the document invalid

    def warn(self, path: KeyPath, text: str) -> None:
        if len(self.warnings) < MAX_LOCATED_PROBLEMS:
            self.warnings.setdefault(path, text)

    def add(self, path: KeyPath, text: str) -> None:
        if path not in self.by_path and len(self.by_path) == MAX_LOCATED_PROBLEMS:
            raise TooManyProblems
        self.by_path.setdefault(path, text)

    def check_name(self, path: KeyPath, what: str, name: str, known: Collection[str], listed_by: str = "") -> bool:
        """True if `name` is known. Otherwise, add a problem that suggests the closest names."""
        if name not in known and path not in self.by_path:
            self.add(path, f"unknown {what} {short_repr(name)}; {suggest(name, known, listed_by)}")
        return name in known

    @contextmanager
    def catching(self, path: KeyPath) -> Iterator[None]:
        """Record an input error raised in the block as a problem with the value at `path`."""
        try:
            yield
        except (DrillyardError, ValueError) as error:
            self.add(path, str(error))


@dataclass(frozen=True, slots=True)
class Table:
    """A table in a document. In `values`, None replaces whatever the schema rejected; TOML itself has no null."""

    path: KeyPath
    kind: type[Struct]
    values: dict[str, Any]

    def __getitem__(self, name: str) -> Any:
        """Return a field's value or default, or None if the field is invalid or has neither."""
        default = fields_of(self.kind)[name].default
        return self.values.get(name, None if default is msgspec.NODEFAULT else default)

    def at(self, *keys: str | int) -> KeyPath:
        return *self.path, *keys

    def items(self, name: str) -> list[tuple[KeyPath, Any]]:
        """Return a list's valid items, a table's keys, or else the field's one value, each with its path."""
        value = self.values.get(name)
        if isinstance(value, dict):
            return [(self.at(name, key), key) for key in value]
        if isinstance(value, list):
            return [(self.at(name, index), one) for index, one in enumerate(value) if one is not None]
        return [] if value is None else [(self.at(name), value)]

    def fields_of_type(self, kind: object) -> list[str]:
        """Return the fields present in this table whose declared type includes `kind`."""
        wanted, fields = set(_alternatives(kind)), fields_of(self.kind)
        return [name for name in fields if name in self.values and wanted <= set(_alternatives(fields[name].type))]

    @property
    def extras(self) -> dict[str, Any]:
        """The values for which the schema has no field."""
        return {name: value for name, value in self.values.items() if name not in fields_of(self.kind)}


def check_tables(tree: dict[str, Any], kind: type[Struct], problems: Problems) -> list[Table]:
    """Add all violations of the schema to `problems`. Return the tables in the schema's order, the root first."""
    walker = _SchemaWalker(problems)
    walker.visit(tree, kind, ())
    return walker.tables


@cache
def _without_item_types(declared: Any) -> Any:
    """Return a type that checks only a list's or table's own shape. Its items are checked one by one."""
    origin, arguments = get_origin(declared), get_args(declared)
    if origin is Annotated:
        return Annotated[_without_item_types(arguments[0]), *arguments[1:]]
    if origin in (Union, UnionType):
        return reduce(or_, map(_without_item_types, arguments))
    return origin if origin in (dict, list, tuple) else declared


class _SchemaWalker:
    def __init__(self, problems: Problems) -> None:
        self._problems = problems
        self.tables: list[Table] = []

    def visit(self, value: Any, declared: Any, path: KeyPath) -> Any:
        """Return a copy of `value` in which None replaces the invalid parts."""
        for kind in _alternatives(declared):
            if isinstance(value, dict) and isinstance(kind, type) and issubclass(kind, Struct):
                return self._visit_table(value, kind, path)
        try:
            msgspec.convert(value, _without_item_types(declared))
        except msgspec.ValidationError as error:
            self._problems.add(path, _describe_error(str(error), value, declared, path))
            return None
        for kind in _alternatives(declared):
            if isinstance(value, dict) and get_origin(kind) is dict:
                return {key: self.visit(one, get_args(kind)[1], (*path, key)) for key, one in value.items()}
            if isinstance(value, list) and get_origin(kind) in (list, tuple):
                return [self.visit(one, get_args(kind)[0], (*path, index)) for index, one in enumerate(value)]
        return value

    def _visit_table(self, given: dict[str, Any], kind: type[Struct], path: KeyPath) -> dict[str, Any]:
        table, fields = Table(path, kind, dict(given)), fields_of(kind)
        self.tables.append(table)
        for name in table.extras if kind.__struct_config__.forbid_unknown_fields else ():
            hint = suggest(name, fields)
            self._problems.add(table.at(name), f"there is no field {format_path(table.at(name))}; {hint}")
            del table.values[name]
            for meant in closest_names(name, fields)[:1]:  # so that a misspelt field is not also reported as missing
                table.values.setdefault(meant, None)
        for name, field in fields.items():
            if name in given:
                table.values[name] = self.visit(given[name], field.type, table.at(name))
            elif field.required and name not in table.values:
                self._problems.add(table.at(name), f"{format_path(table.at(name))} is missing")
        return table.values


def _describe_error(error: str, value: object, declared: Any, path: KeyPath) -> str:
    choices = [choice for kind in _alternatives(declared) for choice in _choices(kind)]
    if choices and isinstance(value, str):
        return f"{format_path(path)} cannot be {short_repr(value)}; {suggest(value, choices)}"
    return describe_wrong_value(error, format_path(path))


def _choices(kind: Any) -> list[str]:
    if isinstance(kind, type) and issubclass(kind, Enum):
        return [str(one.value) for one in kind]
    return [str(one) for one in get_args(kind)] if get_origin(kind) is Literal else []


@cache
def fields_of(kind: type[Struct]) -> dict[str, FieldInfo]:
    return {field.encode_name: field for field in msgspec.structs.fields(kind)}


@cache
def _alternatives(declared: Any) -> tuple[Any, ...]:
    """Return the members of a union, or else the type itself, without constraints."""
    if get_origin(declared) is Annotated:
        return _alternatives(get_args(declared)[0])
    if get_origin(declared) in (Union, UnionType):
        return tuple(kind for member in get_args(declared) for kind in _alternatives(member))
    return (declared,)
