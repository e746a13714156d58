"""Read user-supplied files with a size limit, accepting common encodings and line endings."""

from __future__ import annotations

import codecs
from pathlib import Path
from typing import TYPE_CHECKING

from drillyard.inputs.limits import MAX_FILE_BYTES, MAX_RECORDING_BYTES, BadInput, InputTooLarge

if TYPE_CHECKING:
    from os import PathLike

_BOM = "\ufeff"
_ENCODINGS = (  # UTF-32 comes first because its little-endian BOM starts with the UTF-16 BOM
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


class UnreadableInput(BadInput):
    """The file does not exist or cannot be read."""


def read_bytes(path: str | PathLike[str], most_bytes: int = MAX_FILE_BYTES) -> bytes:
    """Read a file or pipe. Raises `UnreadableInput`, or `InputTooLarge` if it exceeds `most_bytes`."""
    try:
        with Path(path).open("rb") as file:
            data = file.read(most_bytes + 1)
    except (OSError, ValueError) as error:
        why = getattr(error, "strerror", None) or error
        raise UnreadableInput(f"{path} cannot be read: {why}", "check the path and its permissions") from error
    if len(data) > most_bytes:
        raise InputTooLarge(str(path), most_bytes)
    return data


def read_text(path: str | PathLike[str], most_bytes: int = MAX_FILE_BYTES, *, or_latin_1: bool = False) -> str:
    """Read a text file, removing the byte order mark and normalising line endings to LF. Raises `BadInput`.

    With `or_latin_1`, a file that is not valid UTF-8 is decoded as Latin-1, as is usual for Java properties files.
    """
    data = read_bytes(path, most_bytes)
    try:
        text = data.decode(_detect_encoding(data))
    except UnicodeDecodeError as error:
        if not or_latin_1:
            line = data.count(b"\n", 0, error.start) + 1
            problem = f"{path} cannot be read: line {line} is not {error.encoding.upper()}"
            raise BadInput(problem, "save the file as UTF-8") from error
        text = data.removeprefix(codecs.BOM_UTF8).decode("latin-1")
    return _normalise_text(text, path)


def read_lines(path: str | PathLike[str], most_bytes: int = MAX_RECORDING_BYTES) -> list[str]:
    """Return the lines of a JSON Lines file, without line endings. Raises `BadInput`.

    Undecodable bytes become U+FFFD, because the writer may have been killed in the middle of a character.
    """
    data = read_bytes(path, most_bytes)
    text = _normalise_text(
        data.decode(_detect_encoding(data), "replace").rstrip("\0"), path
    )  # a power cut can leave trailing NULs
    return [line.lstrip(_BOM) for line in text.removesuffix("\n").split("\n")] if text else []


def _detect_encoding(data: bytes) -> str:
    return next((encoding for mark, encoding in _ENCODINGS if data.startswith(mark)), "utf-8")


def _normalise_text(text: str, path: str | PathLike[str]) -> str:
    if "\0" in text:
        raise BadInput(f"{path} cannot be read: it is not a text file", "save the file as UTF-8")
    return text.lstrip(_BOM).replace("\r\n", "\n").replace("\r", "\n")
