"""Generates one `Cluster` method for each action. `./yard docs pages` writes the matching type stub."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from drillyard.actions.table import Action, actions
from drillyard.inputs.quantities import has_unit

HANDWRITTEN_METHODS = ("logs",)  # `Cluster` defines these methods itself


class ActionMethods:
    """Mixin that adds the action methods to a class with an async `act(action, **arguments)`."""


class BlockingActionMethods:
    """Mixin that adds the action methods to a class with a blocking `act(action, **arguments)`."""


def _make_method(action: Action, *, is_blocking: bool) -> Callable[..., Any]:
    declared = inspect.signature(action.run)
    first, *rest = declared.parameters.values()
    plain = [one.replace(annotation=_plain_annotation(action, one)) for one in rest]
    signature = declared.replace(parameters=[inspect.Parameter("self", first.kind), *plain])

    def blocking_method(*args: Any, **kwargs: Any) -> Any:
        arguments = signature.bind(*args, **kwargs).arguments
        return arguments.pop("self").act(action.name, **arguments)

    async def async_method(*args: Any, **kwargs: Any) -> Any:
        return await blocking_method(*args, **kwargs)

    method: Any = blocking_method if is_blocking else async_method
    method.__name__ = method.__qualname__ = action.python_name
    method.__doc__, method.__signature__ = action.help, signature
    return method


def _plain_annotation(action: Action, declared: inspect.Parameter) -> str:
    """Return a parameter's type annotation without its help text and validation metadata."""
    parameter = next(one for one in action.parameters if one.name == declared.name)
    types = (*parameter.types, str) if has_unit(parameter.name) else parameter.types
    return " | ".join([*(one.__name__ for one in types), *(["None"] if declared.default is None else [])])


for _action in actions().values():
    if _action.python_name not in HANDWRITTEN_METHODS:
        setattr(ActionMethods, _action.python_name, _make_method(_action, is_blocking=False))
        setattr(BlockingActionMethods, _action.python_name, _make_method(_action, is_blocking=True))
