"""The entries of a transcript: what an external operator called, received and said during a trial.

The transcript is kept apart from the tape, because it does not affect the grade and a replay cannot reproduce it.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass

from msgspec import Struct

MAX_TEXT_CHARS = 100_000
# The file names in a campaign's results.
CAMPAIGN_PLAN, CAMPAIGN_TAPE, CAMPAIGN_OUTPUT = "campaign.json", "tape.jsonl", "output.txt"


class _Entry(Struct, frozen=True, kw_only=True, tag_field="kind", omit_defaults=True):
    at: float = 0.0  # on the tape's clock


class Call(_Entry, frozen=True, tag="call"):
    """A call to the session, with the response that the operator received."""

    name: str
    arguments: str
    response: str
    is_error: bool = False


class AgentMessage(_Entry, frozen=True, tag="message"):
    """Something that the agent printed: its own words, its reasoning, or its use of a tool outside the session."""

    role: str  # "assistant", "reasoning", "tool call", "tool result" or "error"; "drillyard" for our own remarks
    text: str


class ProgramEnd(_Entry, frozen=True, tag="end"):
    """The last entry of a program's transcript. A usage field is None if the program did not report it."""

    input_tokens: int | None = None
    output_tokens: int | None = None
    cost: float | None = None
    stderr_tail: str = ""
    is_usage_incomplete: bool = False  # the program may have used more than it reported


TranscriptEntry = Call | AgentMessage | ProgramEnd


@dataclass(frozen=True, slots=True)
class OperatorOutput:
    """What is known about a trial's operator besides the tape."""

    transcript: Sequence[TranscriptEntry] = ()
    path: str = ""  # the file with the program's stdout and stderr
    last_lines: Sequence[str] = ()  # the end of its stderr or, if that is empty, of its output

    @property
    def end(self) -> ProgramEnd:
        return next((entry for entry in reversed(self.transcript) if isinstance(entry, ProgramEnd)), ProgramEnd())


def to_entry_text(value: object) -> str:
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=str)
    omitted = len(text) - MAX_TEXT_CHARS
    return f"{text[:MAX_TEXT_CHARS]} [{omitted:,} more characters are not in the transcript]" if omitted > 0 else text
