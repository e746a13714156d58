"""The tape of a finished episode, which stays in memory unless it is saved."""

from __future__ import annotations

import os
from functools import cached_property
from pathlib import Path

from drillyard.drills.run import create_tape_file
from drillyard.drills.trial import tape_file
from drillyard.errors import Misuse
from drillyard.model.tape import TapeEvent


class EpisodeTape:
    """The record of a finished episode. It reveals the true cause, so keep it from the agent."""

    def __init__(self, drill: str, text: str) -> None:
        self._drill = drill
        self._text = text

    @property
    def text(self) -> str:
        """The contents of the tape file."""
        return self._text

    @cached_property
    def events(self) -> tuple[TapeEvent, ...]:
        """The header, followed by the other events in time order."""
        return tape_file.parse(self._text.split("\n"))

    def save(self, folder: str | os.PathLike[str]) -> Path:
        """Write the tape to a new file in `folder`, for `drill grade`, `drill report` or `drill replay`."""
        try:
            path = create_tape_file(Path(folder), self._drill)
            path.write_text(self._text, encoding="utf-8")
        except OSError as error:
            raise Misuse(f"cannot save the tape in {folder}: {error.strerror}", "choose another folder") from error
        return path
