"""The limits of input, and the errors for input that is refused. docs/input.md states them for users."""

from __future__ import annotations

from drillyard.errors import Misuse

MIB = 1 << 20
FILE_BYTES = MIB  # of a file that people write: topology, drill, workload, configuration
RECORDING_BYTES = 64 * MIB  # of a file that Drillyard wrote and reads whole: tape, plan, journal
REQUEST_BYTES = MIB  # of the body of an HTTP request
DEPTH = 64  # of lists and tables within each other
TABLES = 200  # in one list of a file: members of a role, faults, steps
SETTINGS = 5000  # in one table of settings, and properties in a workload
THREADS = 100_000  # of a load
NUMBER = 1e15  # of an option of a fault
PROBLEMS = 10  # that one refusal lists


class BadInput(Misuse, ValueError):
    """A file, a request or a value cannot be used."""


class TooLarge(BadInput):
    """It has more bytes than its limit allows."""

    def __init__(self, what: str, most_bytes: int) -> None:
        super().__init__(f"{what} is larger than the limit of {most_bytes / MIB:g} MiB", "give a smaller one")


def quoted(value: object) -> str:
    """A refused value as a message shows it: in quotes if it is a text, and short."""
    try:
        text = repr(value)
    except ValueError:  # a whole number with thousands of digits
        return "this number"
    return text if len(text) <= 60 else f"{text[:57]}..."
