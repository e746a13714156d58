"""Result types for commands applied to PD's replicated state."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from drillyard.wire import pdpb


class Refusal(Struct, frozen=True):
    """The error that PD returns to a client for a rejected command."""

    type: pdpb.ErrorType
    message: str


class CommandRefused(Exception):
    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal.message)
        self.refusal = refusal


class CommandOutcome(Struct, frozen=True):
    """The result of applying a command to PD's replicated state.

    Depending on the command, `value` is a timestamp, a safe point or the end of a reserved block of ids. `covered`
    lists the other regions that a region update overlapped and replaced. `answer` holds any other result, such as an
    etcd response. `ticket` is copied from the command.
    """

    value: int = 0
    refusal: Refusal | None = None
    covered: tuple[int, ...] = ()
    answer: Any = None
    ticket: int = 0


DONE = CommandOutcome()


def refuse(message: str) -> CommandOutcome:
    return CommandOutcome(refusal=Refusal(pdpb.UNKNOWN, message))
