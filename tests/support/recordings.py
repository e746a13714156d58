"""Loads and compares responses recorded from a real TiKV 8.1.0 (`recorded/answers-*.jsonl.xz`).

The first line of a file holds the topology. Each case is a {"case", "n"} line followed by one [method, request,
response] line per step. Bytes are stored as Latin-1 text, with these abbreviations:

- "~" is the case's key prefix.
- "v*300" is "v" repeated 300 times.
- "t12+1" is the timestamp 12 ms into the case, with logical part 1.
- "id" matches any ID.

Request fields that start with "_" are instructions for replaying.py.
"""

from __future__ import annotations

import json
import lzma
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from drillyard.emulator.store.mvcc import LOGICAL_BITS, MAX_TS

RECORDED = Path(__file__).parents[1] / "cluster" / "emulator" / "tikv" / "recorded"
SETS = sorted(path.name.removeprefix("answers-").partition(".")[0] for path in RECORDED.glob("answers-*"))
FIRST_TS = 2_200_000_000_000 << LOGICAL_BITS  # in 2039, so that PD's own timestamps affect no response
CASE_TS = 1 << 36
IDS = re.compile(r"(\w+_)?id|conf_ver|version|feedback_seq_no")
UNSTEADY = {"duration_to_last_update_ms", "wait_time", "entry_size", "safe_ts"}
TEXTS = {"abort", "retryable", "error", "other_error", "text"}  # only the presence of these fields is compared
IGNORED = {"message", "content-type"}


class Case:
    """Converts one case's protobuf messages to and from the recording format."""

    def __init__(self, number: int) -> None:
        self._prefix, self._zero = f"c{number:04}/", FIRST_TS + number * CASE_TS

    def bytes_of(self, text: str) -> bytes:
        text = re.sub(r"(.)\*(\d+)", lambda found: found[1] * int(found[2]), text)
        return text.replace("~", self._prefix).encode("latin-1")

    def fill(self, message: Any, data: dict[str, Any]) -> None:
        for name, value in data.items():
            if name.startswith("_"):
                continue
            field, place = message.DESCRIPTOR.fields_by_name[name], getattr(message, name)
            if isinstance(value, dict):
                self.fill(place, value)
            elif not isinstance(value, list):
                setattr(message, name, self._sent(field, value))
            elif field.type == field.TYPE_MESSAGE:
                for one in value:
                    self.fill(place.add(), one)
            else:
                place.extend(self._sent(field, one) for one in value)

    def _sent(self, field: Any, value: Any) -> Any:
        if field.type == field.TYPE_BYTES:
            return self.bytes_of(value)
        if field.type == field.TYPE_ENUM:
            return field.enum_type.values_by_name[value].number
        if field.type == field.TYPE_UINT64 and isinstance(value, str):
            ms, _, logical = value[1:].partition("+")
            return MAX_TS if value == "max" else self._zero + (int(ms) << LOGICAL_BITS) + int(logical or 0)
        return value

    def plain(self, message: Any) -> dict[str, Any]:
        return {
            field.name: self._shown(field, value) for field, value in message.ListFields() if field.name not in UNSTEADY
        }

    def _shown(self, field: Any, value: Any) -> Any:
        if hasattr(value, "extend"):
            return [self._shown(field, one) for one in value]
        if field.type == field.TYPE_MESSAGE:
            return self.plain(value)
        if field.type == field.TYPE_BYTES:
            text = value.decode("latin-1").replace(self._prefix, "~")
            return re.sub(r"([a-z])\1{19,}", lambda found: f"{found[1]}*{len(found[0])}", text)
        if field.type == field.TYPE_ENUM:
            return field.enum_type.values_by_number[value].name
        return value if field.type == field.TYPE_STRING else self._number(field.name, value)

    def _number(self, name: str, number: int) -> int | str:
        if name == "ttl":  # rounded, because it counts down during the replay
            return round(number, -2) or number
        if IDS.fullmatch(name):
            return "id"
        if not 0 <= number - self._zero < CASE_TS:
            return "max" if number == MAX_TS else number
        ms, logical = divmod(number - self._zero, 1 << LOGICAL_BITS)
        return f"t{ms}+{logical}" if logical else f"t{ms}"


@dataclass(frozen=True, slots=True)
class Step:
    name: str
    case: Case
    method: str
    request: dict[str, Any]
    answer: dict[str, Any] | None


def load(name: str) -> tuple[str, list[Step]]:
    """Load a recording and return its topology file text and its steps."""
    head, *rows = map(json.loads, lzma.decompress((RECORDED / f"answers-{name}.jsonl.xz").read_bytes()).splitlines())
    steps = []
    for row in rows:
        if isinstance(row, dict):
            case, title, number = Case(row["n"]), row["case"], 0
        else:
            number += 1
            steps.append(Step(f"{title} #{number}", case, *row))
    return head["topology"], steps


def differing_fields(real: Any, got: Any, path: tuple[str, ...] = ()) -> Iterator[str]:
    """Yield the paths of the fields in which two responses differ, ignoring error wording."""
    if isinstance(real, dict) and isinstance(got, dict):
        for key in sorted({*real, *got} - IGNORED):
            yield from differing_fields(real.get(key), got.get(key), (*path, key))
    elif isinstance(real, list) and isinstance(got, list) and len(real) == len(got):
        for one, other in zip(real, got, strict=True):
            yield from differing_fields(one, other, path)
    elif real != got and not (isinstance(real, str) and isinstance(got, str) and path[-1] in TEXTS):
        yield ".".join(path)
