"""Derives an action's parameters from the annotations in its signature. For example:

    limit: Annotated[int, "maximum number of regions to show", MinValue(1)] = 20

The description appears in `--help` and in tool schemas. A parameter without a default is required.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from types import SimpleNamespace
from typing import TYPE_CHECKING, Annotated, Any, Union, get_args, get_type_hints

from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.inputs.quantities import has_unit, parse_quantity_for_field

if TYPE_CHECKING:
    from drillyard.model.deployment import Deployment

MAX_NUMBER = 2**63 - 1  # largest absolute value of a numeric argument
MAX_STRING_LENGTH = 1000  # maximum length of a string argument


@dataclass(frozen=True, slots=True)
class MemberWithRole:
    """Annotation for a parameter that takes the name of a member with this role. An empty role allows any member."""

    role: str = ""


@dataclass(frozen=True, slots=True)
class MinValue:
    value: float


MemberName = Annotated[str, "name of the member, such as tikv1", MemberWithRole()]
StoreName = Annotated[str, "name of the TiKV member, such as tikv1", MemberWithRole("tikv")]
PdName = Annotated[str, "name of the PD member, such as pd1", MemberWithRole("pd")]


class ParameterType(StrEnum):
    """The kind of input that a parameter takes, for use by forms and API clients."""

    TEXT = "text"
    NUMBER = "number"
    MEMBER = "member"
    STORE = "store"  # a TiKV member


@dataclass(frozen=True, slots=True)
class Parameter:
    name: str
    about: str
    types: tuple[type, ...]  # accepted value types, excluding None
    default: Any = None
    is_required: bool = True
    least: float | None = None
    # If the parameter names a member, the role that the member must have, or "" for any role. Otherwise None.
    role: str | None = None

    @property
    def type(self) -> ParameterType:
        if self.role is not None:
            return ParameterType.STORE if self.role == "tikv" else ParameterType.MEMBER
        return ParameterType.TEXT if str in self.types else ParameterType.NUMBER

    @property
    def schema(self) -> dict[str, Any]:
        """The parameter's JSON Schema."""
        json_type = "string" if str in self.types else "number" if float in self.types else "integer"
        optional = {"minimum": self.least, "default": self.default}
        return {"type": json_type, "description": self.about} | {k: v for k, v in optional.items() if v is not None}

    def parse_value(self, given: object) -> Any:
        """Validate an argument and convert it to the parameter's type. Raises Misuse if it is invalid.

        A number may be passed as a string, optionally with a unit.
        """
        import msgspec

        if isinstance(given, str) and len(given) > MAX_STRING_LENGTH:
            raise Misuse(f"{self.name} has more than {MAX_STRING_LENGTH} characters")
        if has_unit(self.name) and not isinstance(given, int | float):
            number = parse_quantity_for_field(self.name, given)
            given = int(number) if number == int(number) else number
        wanted = {"string": "a printable string", "number": "a number", "integer": "a whole number"}[
            self.schema["type"]
        ]
        wrong = Misuse(f"{self.name} must be {wanted}, not {short_repr(given)}")
        if isinstance(given, str) and not given.isprintable():
            raise wrong
        try:
            value = msgspec.convert(given, Union[self.types], strict=False)  # noqa: UP007
        except msgspec.ValidationError:
            raise wrong from None
        if not isinstance(value, str) and not abs(value) <= MAX_NUMBER:
            raise wrong
        if self.least is not None and value < self.least:
            raise Misuse(f"{self.name} must be {self.least:g} or more, not {value}")
        return value

    def check_member(self, name: str, deployment: Deployment) -> None:
        """Raise Misuse unless the cluster has a member with this name and the required role."""
        known = [member.name for member in deployment.members if self.role in ("", member.role.value)]
        if name not in known:
            raise Misuse(
                f"there is no {self.role + ' ' if self.role else ''}member {name!r}", f"use one of: {', '.join(known)}"
            )


def parameters_of(function: Callable[..., Any]) -> tuple[Parameter, ...]:
    """Return an action function's parameters, excluding the first, which is the cluster."""
    _, *parameters = inspect.signature(function).parameters.values()
    return tuple(_parse_parameter(parameter, function.__globals__) for parameter in parameters)


def _parse_parameter(declared: inspect.Parameter, names: Mapping[str, Any]) -> Parameter:
    holder = SimpleNamespace(__annotations__={"one": declared.annotation})
    base, about, *marks = get_args(get_type_hints(holder, dict(names), include_extras=True)["one"])
    is_required = declared.default is declared.empty
    return Parameter(
        declared.name,
        about,
        tuple(one for one in get_args(base) or (base,) if one is not type(None)),
        None if is_required else declared.default,
        is_required,
        next((mark.value for mark in marks if isinstance(mark, MinValue)), None),
        next((mark.role for mark in marks if isinstance(mark, MemberWithRole)), None),
    )
