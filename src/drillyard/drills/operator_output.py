"""Read the files that an external operator leaves next to a tape: its output and its transcript."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from drillyard.inputs.files import read_lines
from drillyard.inputs.limits import BadInput
from drillyard.model.transcript import CAMPAIGN_OUTPUT, CAMPAIGN_TAPE, AgentMessage, OperatorOutput, TranscriptEntry
from drillyard.runtimes.logs import tail_lines

OUTPUT, TRANSCRIPT = ".output", ".transcript"  # suffixes that replace the tape's
LAST_LINES, MAX_LINE_CHARS = 10, 300


def read_operator_output(tape: Path) -> OperatorOutput:
    """Return whatever exists next to the tape. A tape can be reported on without these files."""
    transcript = tuple(_read_transcript(tape.with_suffix(TRANSCRIPT)))
    path = tape.with_name(CAMPAIGN_OUTPUT) if tape.name == CAMPAIGN_TAPE else tape.with_suffix(OUTPUT)
    lines = OperatorOutput(transcript).end.stderr_tail.rstrip().splitlines()[-LAST_LINES:]
    if not lines and path.is_file():
        lines = list(tail_lines(path, LAST_LINES))
    shortened = [line if len(line) <= MAX_LINE_CHARS else f"{line[:MAX_LINE_CHARS]}..." for line in lines]
    return OperatorOutput(transcript, str(path) if path.is_file() else "", shortened)


def _read_transcript(path: Path) -> Iterator[TranscriptEntry]:
    try:
        lines = read_lines(path) if path.is_file() else []
    except BadInput as error:
        yield AgentMessage("drillyard", error.problem)
        return
    for line in lines:
        with suppress(msgspec.DecodeError):  # a line that was cut off, or a kind of entry from a later version
            yield msgspec.json.decode(line, type=TranscriptEntry)
