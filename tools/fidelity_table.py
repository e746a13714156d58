"""Parse tests/real/fidelity.toml, which lists the requests used to compare the emulated PD with a real PD.

The file's header explains the request syntax. The file also lists the known differences between the responses. A
difference listed for a GET request to the leader also applies to the same request to a follower.
"""

from __future__ import annotations

import fnmatch
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

TABLE = Path(__file__).resolve().parents[1] / "tests" / "real" / "fidelity.toml"
V1 = "/pd/api/v1"
REQUEST_PREFIXES = ("follower", "stranger")


class DifferenceKind(StrEnum):
    DIFFERENT = "different"
    ABSENT = "absent"


@dataclass(frozen=True, slots=True)
class FidelityRequest:
    """A parsed request line. For gRPC requests, `path` is the method name."""

    text: str
    whom: str  # "", "follower" or "stranger"
    method: str  # GET, POST, …, or rpc
    path: str
    body: str

    @classmethod
    def parse(cls, text: str) -> FidelityRequest:
        first, _, rest = text.partition(" ")
        whom, rest = (first, rest) if first in REQUEST_PREFIXES else ("", text)
        method, _, rest = rest.partition(" ")
        path, _, body = rest.partition(" ")
        return cls(text, whom, method, path.replace("~", V1, 1), body)


@dataclass(frozen=True, slots=True)
class State:
    name: str
    driven: str  # describes how both clusters were set up for this state
    questions: tuple[FidelityRequest, ...]


@dataclass(frozen=True, slots=True)
class Difference:
    question: str
    states: tuple[str, ...]  # empty means all states
    kind: DifferenceKind
    why: str
    parts: tuple[str, ...]  # response fields that differ, such as "status" or "body.*.id"; empty means all

    def applies_to(self, question: str, state: str) -> bool:
        return strip_follower_prefix(question) == self.question and (not self.states or state in self.states)

    def covers(self, part: str) -> bool:
        return not self.parts or any(
            fnmatch.fnmatchcase(part, _escape_pattern(one)) or fnmatch.fnmatchcase(part, _escape_pattern(one) + ".*")
            for one in self.parts
        )


@dataclass(frozen=True, slots=True)
class Table:
    states: tuple[State, ...]
    differences: tuple[Difference, ...]

    def differences_for(self, question: str, state: str) -> tuple[Difference, ...]:
        return tuple(difference for difference in self.differences if difference.applies_to(question, state))


def strip_follower_prefix(question: str) -> str:
    """Strip the `follower` prefix from a GET request line."""
    return question.removeprefix("follower ") if question.startswith("follower GET ") else question


def _escape_pattern(text: str) -> str:
    """Escape all fnmatch wildcards except `*`."""
    return "".join(f"[{letter}]" if letter in "[?" else letter for letter in text)


def read(path: Path = TABLE) -> Table:
    document = tomllib.loads(path.read_text(encoding="utf-8"))
    states = []
    for state in document["state"]:
        reads = document["reads"] if state.get("reads") else []
        from_followers = [f"follower {line}" for line in document["reads"]] if state.get("followers") else []
        lines = [*reads, *from_followers, *state["asks"]]
        states.append(State(state["name"], state["driven"], tuple(map(FidelityRequest.parse, lines))))
    return Table(tuple(states), tuple(_parse_differences(document.get("difference", []))))


def _parse_differences(told: list[dict[str, object]]) -> Iterator[Difference]:
    for one in told:
        asked = one["asks"]
        assert isinstance(asked, list)
        for question in asked:
            states, parts = one.get("states", []), one.get("parts", [])
            assert isinstance(states, list)
            assert isinstance(parts, list)
            yield Difference(question, tuple(states), DifferenceKind(str(one["is"])), str(one["why"]), tuple(parts))
