"""The tools and HTTP routes that a trial offers. Each kind of trial chooses a toolset, and the transports serve it."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, Generic, TypeVar

from drillyard.operators.tool_types import Tool, ToolResult

S = TypeVar("S")  # the session, whose terms name its toolset

COMMON_ROUTES: Mapping[str, str] = {
    "GET task": "get your task and all its rules",
    "GET help": "list the tools briefly, one sentence each",
    "POST tools/NAME": "call a tool; the body is a JSON object with its arguments",
    "GET tools": "list the tools, with JSON schemas",
}


class ToolHandler(ABC):
    """Carries out one client's tool calls."""

    @abstractmethod
    async def call(self, name: str, arguments: dict[str, Any]) -> ToolResult:
        """Call a tool, whose name has hyphens for underscores. Raises DrillyardError if the call is invalid."""

    def end(self) -> None:  # noqa: B027
        """Give up the calls that continue in the background, because the trial is over."""


class Toolset(ABC, Generic[S]):
    """Every toolset has the tools `task`, `diagnose` and `done`. In these methods, `causes` are the trial's."""

    routes: Mapping[str, str]  # the HTTP routes, with their descriptions; they include `COMMON_ROUTES`
    example_requests: Sequence[str]  # curl's arguments for a client's first requests; {url} is the session URL

    @abstractmethod
    def list_tools(self, causes: Mapping[str, str]) -> Sequence[Tool]: ...

    @abstractmethod
    def create_handler(self, session: S) -> ToolHandler: ...

    def list_tools_for_help(self, causes: Mapping[str, str]) -> Sequence[Tool]:
        """Return the tools in the order in which a newcomer should read about them."""
        return self.list_tools(causes)

    def describe(self, causes: Mapping[str, str]) -> Mapping[str, Any]:
        """Return what a GET request to the session URL shows besides the task and the routes."""
        return {}

    def diagnosis_calls(self, form: dict[str, Any]) -> Sequence[dict[str, Any]]:
        """Turn a `cause` and its `members`, as a person submits them, into the arguments of `diagnose` calls."""
        return [form]
