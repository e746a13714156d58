"""Input limits and the errors for invalid input. The limits are documented in docs/reference/command-line.md."""

from __future__ import annotations

from drillyard.errors import Misuse

MIB = 1 << 20
MAX_FILE_BYTES = MIB  # hand-written files: topologies, drills, workloads and configuration
MAX_RECORDING_BYTES = 64 * MIB  # files that Drillyard writes and later reads in full: tapes, plans and journals
MAX_REQUEST_BYTES = MIB  # HTTP request bodies
MAX_WEBSOCKET_BYTES = 4 * MIB  # messages to the OpenEnv server, which may hold all the calls of an episode
MAX_DEPTH = 64  # nesting depth of lists and tables
MAX_TABLES = 200  # tables in one list, such as faults, steps or the members of a role
MAX_FOLDER_FILES = 500  # TOML files in a folder of drills
MAX_SETTINGS = 5000  # settings in one table, or properties in a workload
MAX_THREADS = 100_000  # load generator threads
MAX_NUMBER = 1e15  # largest value of a numeric fault option
MAX_PROBLEMS = 10  # problems listed in one error message
MAX_LOCATED_PROBLEMS = 50  # problems listed with line numbers, as for a drill file


class BadInput(Misuse, ValueError):
    """A file, request or value is invalid."""


class InputTooLarge(BadInput):
    """The input exceeds its size limit."""

    def __init__(self, what: str, most_bytes: int) -> None:
        super().__init__(f"{what} is larger than the limit of {most_bytes / MIB:g} MiB", "reduce its size")


def short_repr(value: object) -> str:
    """Return the value's repr for an error message, truncated to 60 characters."""
    try:
        text = repr(value)
    except ValueError:  # repr() rejects integers with thousands of digits
        return "this number"
    return text if len(text) <= 60 else f"{text[:57]}..."
