"""The one reader of users' files: bounded in size, and with the encodings and line ends that editors save."""

from __future__ import annotations

import codecs
from pathlib import Path
from typing import TYPE_CHECKING

from drillyard.inputs.limits import FILE_BYTES, RECORDING_BYTES, BadInput, TooLarge

if TYPE_CHECKING:
    from os import PathLike

_MARK = "\ufeff"
_ENCODINGS = (  # UTF-32's first mark begins with UTF-16's
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


class Unreadable(BadInput):
    """The file is missing, or the system does not allow reading it."""


def read_bytes(path: str | PathLike[str], most_bytes: int = FILE_BYTES) -> bytes:
    """Also reads pipes. Raises Unreadable and TooLarge."""
    try:
        with Path(path).open("rb") as file:
            data = file.read(most_bytes + 1)
    except (OSError, ValueError) as error:
        why = getattr(error, "strerror", None) or error
        raise Unreadable(f"{path} cannot be read: {why}", "name a file that you can read") from error
    if len(data) > most_bytes:
        raise TooLarge(str(path), most_bytes)
    return data


def read_text(path: str | PathLike[str], most_bytes: int = FILE_BYTES, *, or_latin_1: bool = False) -> str:
    """The text without byte-order mark, with "\\n" for each line end. Raises BadInput.

    `or_latin_1` is for formats in which a file that is not UTF-8 is Latin-1, as Java's property files.
    """
    data = read_bytes(path, most_bytes)
    try:
        text = data.decode(_encoding(data))
    except UnicodeDecodeError as error:
        if not or_latin_1:
            line = data.count(b"\n", 0, error.start) + 1
            problem = f"{path} cannot be read: line {line} is not {error.encoding.upper()}"
            raise BadInput(problem, "save the file as UTF-8") from error
        text = data.removeprefix(codecs.BOM_UTF8).decode("latin-1")
    return _plain(text, path)


def read_lines(path: str | PathLike[str], most_bytes: int = RECORDING_BYTES) -> list[str]:
    """The lines of a file of JSON lines, without their ends. Raises BadInput.

    Its writer may have been killed within a character, so bytes that are no text become U+FFFD.
    """
    data = read_bytes(path, most_bytes)
    text = _plain(data.decode(_encoding(data), "replace").rstrip("\0"), path)  # a power cut can leave zeros at the end
    return [line.lstrip(_MARK) for line in text.removesuffix("\n").split("\n")] if text else []


def _encoding(data: bytes) -> str:
    return next((encoding for mark, encoding in _ENCODINGS if data.startswith(mark)), "utf-8")


def _plain(text: str, path: str | PathLike[str]) -> str:
    if "\0" in text:
        raise BadInput(f"{path} cannot be read: it is not a text file", "save the file as UTF-8")
    return text.lstrip(_MARK).replace("\r\n", "\n").replace("\r", "\n")
