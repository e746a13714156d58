"""YCSB workload properties: their defaults, the property file parser, validation and the six core workloads.

The supported properties are the fields of `WorkloadProperties`. Other properties known to YCSB or go-ycsb are
accepted but ignored, and are listed for the user once. Unknown names are rejected with a suggestion.

See the YCSB documentation for the meaning of each property. Differences are noted next to the fields.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, fields
from typing import Any

from drillyard import compat
from drillyard.errors import Misuse
from drillyard.inputs.documents import replace_surrogates
from drillyard.inputs.limits import MAX_PROBLEMS, MAX_SETTINGS, MAX_THREADS, short_repr
from drillyard.inputs.quantities import parse_bytes, parse_seconds
from drillyard.model.topology import ProblemsError, TopologyProblem

MIN_VALUE_BYTES = 12  # the size of the marker that makes each write unique
MAX_RECORD_BYTES = 128 << 20  # a record must fit in one gRPC message


class BadPlan(ProblemsError, Misuse):
    """The load plan is invalid, or cannot run on this cluster."""


@dataclass(frozen=True, slots=True)
class WorkloadProperties:
    """The supported YCSB properties, with YCSB's defaults. Dots in property names become underscores."""

    recordcount: int = 1000
    operationcount: int = 0  # 0 means no limit
    insertstart: int = 0
    insertcount: int = 0  # 0 means all records from insertstart to recordcount
    table: str = "usertable"  # keys have the form "{table}:{keyprefix}{number}"
    keyprefix: str = "user"
    insertorder: str = "hashed"
    zeropadding: int = 1
    fieldcount: int = 10
    fieldlength: int = 100  # raised to `MIN_VALUE_BYTES` if it is smaller
    minfieldlength: int = 1
    fieldlengthdistribution: str = "constant"
    writeallfields: bool = False  # if False, an update reads the record, changes one field and writes it back
    readproportion: float = 0.95
    updateproportion: float = 0.05
    insertproportion: float = 0.0
    scanproportion: float = 0.0
    readmodifywriteproportion: float = 0.0
    requestdistribution: str = "uniform"
    hotspotdatafraction: float = 0.2
    hotspotopnfraction: float = 0.8
    exponential_percentile: float = 95.0
    exponential_frac: float = 0.8571428571
    minscanlength: int = 1
    maxscanlength: int = 1000
    scanlengthdistribution: str = "uniform"
    target: float = 0.0  # operations per second; 0 means as fast as possible
    threadcount: int = 0  # 0 chooses the number automatically
    maxexecutiontime: float = 0.0  # in seconds; 0 means no limit
    dotransactions: bool = True  # if False, only write the initial records

    @property
    def first(self) -> int:
        return self.insertstart

    @property
    def count(self) -> int:
        """The number of records that are written initially and then used by the workload."""
        return self.insertcount or self.recordcount - self.insertstart

    @property
    def record_bytes(self) -> int:
        """The maximum size of a record, including the newlines between its fields."""
        return self.fieldcount * (max(self.fieldlength, MIN_VALUE_BYTES) + 1) - 1

    def fitting(self, room_bytes: int, most: int) -> int:
        """Return how many records fit in `room_bytes`, clamped to between 1 and `most`."""
        return max(1, min(most, room_bytes // self.record_bytes))


BANK = "bank"
WORKLOADS: Mapping[str, Mapping[str, str]] = {
    "core": {},  # YCSB's defaults, used as the base for property files
    "a": {"readproportion": "0.5", "updateproportion": "0.5", "requestdistribution": "zipfian"},
    "b": {"readproportion": "0.95", "updateproportion": "0.05", "requestdistribution": "zipfian"},
    "c": {"readproportion": "1", "updateproportion": "0", "requestdistribution": "zipfian"},
    "d": {
        "readproportion": "0.95",
        "updateproportion": "0",
        "insertproportion": "0.05",
        "requestdistribution": "latest",
    },
    "e": {
        "readproportion": "0",
        "updateproportion": "0",
        "scanproportion": "0.95",
        "insertproportion": "0.05",
        "requestdistribution": "zipfian",
        "maxscanlength": "100",
    },
    "f": {
        "readproportion": "0.5",
        "updateproportion": "0",
        "readmodifywriteproportion": "0.5",
        "requestdistribution": "zipfian",
    },
    # In the bank workload, a read sums all accounts and an update is a transfer.
    BANK: {"recordcount": "100", "readproportion": "0.1", "updateproportion": "0.9"},
}

_CHOICES = {
    "requestdistribution": ("zipfian", "uniform", "latest", "hotspot", "sequential", "exponential"),
    "fieldlengthdistribution": ("constant", "uniform", "zipfian"),
    "scanlengthdistribution": ("uniform", "zipfian"),
    "insertorder": ("hashed", "ordered"),
}
_AT_LEAST_ONE = {"recordcount", "fieldcount", "fieldlength", "minscanlength", "maxscanlength"}
_WITH_UNITS: Mapping[str, Callable[[str], float]] = {
    "maxexecutiontime": parse_seconds,
    "fieldlength": parse_bytes,
    "minfieldlength": parse_bytes,
}
_MAX_NUMBER = 1e15
_FRACTIONS = {"hotspotdatafraction", "hotspotopnfraction"}
_CORE_WORKLOADS = {"core", "site.ycsb.workloads.CoreWorkload", "com.yahoo.ycsb.workloads.CoreWorkload"}

_YCSB = (  # YCSB properties that are accepted but ignored
    "columnfamily core_workload_insertion_keep_going_on_error core_workload_insertion_retry_interval "
    "core_workload_insertion_retry_limit dataintegrity db discardscannedrecord exporter exportfile "
    "fieldlengthhistogram fieldnameprefix label latencytrackederrors maxscanrate measurementtype readallfields "
    "readallfieldsbyname reportlatencyforeacherror scanoptimelimit spin.sleep status status.interval workload"
)
_GO_YCSB = "batch.size command debug.pprof dropdata outputstyle silence verbose warmuptime"
_IGNORED_PROPERTIES = frozenset(f"{_YCSB} {_GO_YCSB}".split())
_OUTPUTS = "hdrhistogram histogram htrace measurement timeseries"
_DATABASES = (  # go-ycsb driver names; a property file may contain settings for several drivers
    "aerospike badger basicdb bolt cassandra dynamodb es etcd fdb minio mongodb mysql pg redis rocksdb spanner sqlite "
    "tidb tikv"
)
_IGNORED_PREFIXES = tuple(f"{name}." for name in f"{_OUTPUTS} {_DATABASES}".split())

_LINE_END = re.compile(r"\r\n?|\n")
_PAIR = re.compile(r"((?:\\.|[^\\=:\s])*)\s*[=:]?\s*(.*)", re.DOTALL)
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_CONTROLS = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


def parse(text: str) -> dict[str, str]:
    """Parse a Java property file.

    Supports `name=value`, `name: value` and `name value`, comment lines that start with `#` or `!`, and backslash
    line continuations.
    """
    found = {}
    for line in _logical_lines(text):
        pair = _PAIR.fullmatch(line)
        assert pair is not None  # the pattern matches every line
        found[_unescape(pair[1])] = _unescape(pair[2]).rstrip()
    return found


def _logical_lines(text: str) -> Iterator[str]:
    begun = ""
    for raw in _LINE_END.split(text):
        line = raw.lstrip()
        if not begun and (not line or line[0] in "#!"):
            continue
        backslashes = len(line) - len(line.rstrip("\\"))
        if backslashes % 2:
            begun += line[:-1]
            continue
        yield begun + line
        begun = ""
    if begun:
        yield begun


def _unescape(text: str) -> str:
    def decode_escape(escape: re.Match[str]) -> str:
        code = escape[1]
        return chr(int(code[1:], 16)) if len(code) == 5 else _CONTROLS.get(code, code)

    return replace_surrogates(_ESCAPE.sub(decode_escape, text))


def validate_properties(properties: Mapping[str, str]) -> tuple[WorkloadProperties, tuple[str, ...]]:
    """Validate raw properties. Return the typed properties and the names of ignored ones, or raise `BadPlan`."""
    known = {field.name.replace("_", "."): field for field in fields(WorkloadProperties)}
    values: dict[str, Any] = {}
    ignored: list[str] = []
    problems: list[TopologyProblem] = []
    if len(properties) > MAX_SETTINGS:
        raise BadPlan(
            [
                TopologyProblem(
                    "properties",
                    f"there are more than {MAX_SETTINGS} properties",
                    "check that this is a YCSB property file",
                )
            ]
        )
    for name, text in properties.items():
        if len(problems) >= MAX_PROBLEMS:
            break
        if name in known:
            try:
                values[known[name].name] = _parse_value(name, str(known[name].type), text.strip())
            except ValueError as error:
                problems.append(TopologyProblem(name, f"{short_repr(text)} is not valid", str(error)))
        elif name in _IGNORED_PROPERTIES or name.startswith(_IGNORED_PREFIXES):
            problems += _check_ignored_property(name, text.strip())
            ignored.append(name)
        else:
            near = difflib.get_close_matches(name[:60], [*known, *_IGNORED_PROPERTIES], n=1)
            problems.append(
                TopologyProblem(name[:60], "unknown YCSB property", f"did you mean {near[0]}?" if near else "remove it")
            )
    if not problems:
        problems = _check_constraints(found := WorkloadProperties(**values))
    if problems:
        raise BadPlan(problems)
    return found, tuple(ignored)


def _parse_value(name: str, kind: str, text: str) -> Any:
    """Parse a property value, or raise a ValueError that describes the valid values."""
    if kind == "bool":
        if text.lower() not in ("true", "false"):
            raise ValueError("use true or false")
        return text.lower() == "true"
    if kind == "str":
        choices = _CHOICES.get(name)
        if choices and text.lower() not in choices:
            raise ValueError(f"use {', '.join(choices[:-1])} or {choices[-1]}")
        return text.lower() if choices else replace_surrogates(text)
    least, most = int(name in _AT_LEAST_ONE), 1.0 if name in _FRACTIONS else _MAX_NUMBER
    value = _parse_number(_WITH_UNITS.get(name, int if kind == "int" else float), text)
    if value is None or not least <= value <= most:
        bounds = "from 0 to 1" if name in _FRACTIONS else f"from {least} to {_MAX_NUMBER:g}"
        raise ValueError(f"use a {'whole ' if kind == 'int' else ''}number {bounds}")
    return value


def _parse_number(kind: Callable[[str], float], text: str) -> float | None:
    try:
        return kind(text)
    except ValueError:
        return None


def _check_ignored_property(name: str, text: str) -> list[TopologyProblem]:
    """Report a problem if a normally ignored property requests behaviour that is not supported."""
    if name == "workload" and text not in _CORE_WORKLOADS:
        return [TopologyProblem(name, f"{text} is not supported", "use YCSB's core workload")]
    if name == "tikv.type" and text != "raw":
        return [
            TopologyProblem(
                name,
                f"YCSB workloads only support the raw API, not {text}",
                "use the bank workload to test transactions",
            )
        ]
    return []


def _check_constraints(core: WorkloadProperties) -> list[TopologyProblem]:
    problems = []
    if core.insertstart + core.insertcount > core.recordcount or core.insertstart >= core.recordcount:
        problems.append(
            TopologyProblem("recordcount", "too small for insertstart and insertcount", "increase recordcount")
        )
    if core.record_bytes + core.zeropadding > MAX_RECORD_BYTES:
        wrong = f"a record would be larger than {MAX_RECORD_BYTES >> 20} MiB"
        problems.append(
            TopologyProblem("fieldlength", wrong, "lower --value-bytes, fieldlength, fieldcount or zeropadding")
        )
    if core.threadcount > MAX_THREADS:
        problems.append(TopologyProblem("threadcount", f"exceeds the limit of {MAX_THREADS}", "use fewer threads"))
    if core.minscanlength > core.maxscanlength:
        problems.append(
            TopologyProblem("maxscanlength", "must not be smaller than minscanlength", "increase maxscanlength")
        )
    if not 0 < core.exponential_percentile < 100 or not core.exponential_frac > 0:
        problems.append(
            TopologyProblem(
                "exponential.percentile",
                "must be between 0 and 100, and exponential.frac must be greater than 0",
                "YCSB's defaults are 95 and 0.857",
            )
        )
    proportions = (
        core.readproportion,
        core.updateproportion,
        core.insertproportion,
        core.scanproportion,
        core.readmodifywriteproportion,
    )
    if not sum(proportions):
        problems.append(
            TopologyProblem("readproportion", "all operation proportions are 0", "set at least one of them above 0")
        )
    return problems


compat.add_old_names(globals())
