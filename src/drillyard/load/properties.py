"""YCSB's properties: their names and defaults, the files that hold them, and the six core workloads. PURE.

A property has one of three fates. It is a field of `WorkloadProperties`: it has an effect. It is another name that YCSB or go-ycsb
knows: accepted, without effect here, and listed for the user once. Anything else is refused, with the nearest name.

What a property means is YCSB's documentation; what differs here is said at the field.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, fields
from typing import Any

from drillyard import released
from drillyard.errors import Misuse
from drillyard.inputs.documents import storable
from drillyard.inputs.limits import PROBLEMS, SETTINGS, THREADS, quoted
from drillyard.inputs.quantities import byte_count, seconds
from drillyard.model.topology import ProblemsError, TopologyProblem

LEAST_VALUE_BYTES = 12  # room for the mark that makes each write unique
MOST_RECORD_BYTES = 128 << 20  # fits into one gRPC message


class BadPlan(ProblemsError, Misuse):
    """This load cannot be run."""


@dataclass(frozen=True, slots=True)
class WorkloadProperties:
    """The properties that have an effect, with YCSB's defaults. A dot in a name is an underscore here."""

    recordcount: int = 1000
    operationcount: int = 0  # 0: no limit
    insertstart: int = 0
    insertcount: int = 0  # 0: from insertstart to recordcount
    table: str = "usertable"  # the first part of each key, before a colon
    keyprefix: str = "user"  # the second part, before the record's number
    insertorder: str = "hashed"
    zeropadding: int = 1
    fieldcount: int = 10
    fieldlength: int = 100  # values shorter than LEAST_VALUE_BYTES get that length
    minfieldlength: int = 1
    fieldlengthdistribution: str = "constant"
    writeallfields: bool = False  # false: a record is read, one field of it is changed, and it is written back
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
    target: float = 0.0  # operations a second; 0: as many as the clients can do
    threadcount: int = 0  # 0: as many as needed
    maxexecutiontime: float = 0.0  # seconds; 0: no limit
    dotransactions: bool = True  # false: write the records, and nothing else

    @property
    def first(self) -> int:
        return self.insertstart

    @property
    def count(self) -> int:
        """The records that are written first, and asked for."""
        return self.insertcount or self.recordcount - self.insertstart

    @property
    def record_bytes(self) -> int:
        """The size of the largest value, with the newlines between its fields."""
        return self.fieldcount * (max(self.fieldlength, LEAST_VALUE_BYTES) + 1) - 1

    def fitting(self, room_bytes: int, most: int) -> int:
        """How many records fit into this room: from 1 to `most`."""
        return max(1, min(most, room_bytes // self.record_bytes))


BANK = "bank"
WORKLOADS: Mapping[str, Mapping[str, str]] = {
    "core": {},  # YCSB's defaults, for a property file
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
    BANK: {"recordcount": "100", "readproportion": "0.1", "updateproportion": "0.9"},  # sums and transfers
}

_CHOICES = {
    "requestdistribution": ("zipfian", "uniform", "latest", "hotspot", "sequential", "exponential"),
    "fieldlengthdistribution": ("constant", "uniform", "zipfian"),
    "scanlengthdistribution": ("uniform", "zipfian"),
    "insertorder": ("hashed", "ordered"),
}
_AT_LEAST_ONE = {"recordcount", "fieldcount", "fieldlength", "minscanlength", "maxscanlength"}
_WITH_UNITS: Mapping[str, Callable[[str], float]] = {
    "maxexecutiontime": seconds,
    "fieldlength": byte_count,
    "minfieldlength": byte_count,
}
_MOST = 1e15
_SHARES = {"hotspotdatafraction", "hotspotopnfraction"}
_CORE_WORKLOADS = {"core", "site.ycsb.workloads.CoreWorkload", "com.yahoo.ycsb.workloads.CoreWorkload"}

_YCSB = (  # the other names of YCSB
    "columnfamily core_workload_insertion_keep_going_on_error core_workload_insertion_retry_interval "
    "core_workload_insertion_retry_limit dataintegrity db discardscannedrecord exporter exportfile "
    "fieldlengthhistogram fieldnameprefix label latencytrackederrors maxscanrate measurementtype readallfields "
    "readallfieldsbyname reportlatencyforeacherror scanoptimelimit spin.sleep status status.interval workload"
)
_GO_YCSB = "batch.size command debug.pprof dropdata outputstyle silence verbose warmuptime"
_WITHOUT_EFFECT = frozenset(f"{_YCSB} {_GO_YCSB}".split())
_OUTPUTS = "hdrhistogram histogram htrace measurement timeseries"
_DATABASES = (  # go-ycsb's drivers: one file can have the settings of several
    "aerospike badger basicdb bolt cassandra dynamodb es etcd fdb minio mongodb mysql pg redis rocksdb spanner sqlite "
    "tidb tikv"
)
_FAMILIES = tuple(f"{name}." for name in f"{_OUTPUTS} {_DATABASES}".split())

_LINE_END = re.compile(r"\r\n?|\n")
_PAIR = re.compile(r"((?:\\.|[^\\=:\s])*)\s*[=:]?\s*(.*)", re.DOTALL)
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_CONTROLS = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


def parse(text: str) -> dict[str, str]:
    """The names and values of a property file, in the format of Java: `name=value`, `name: value` or `name value`,
    comments after `#` or `!`, lines that go on after a backslash."""
    found = {}
    for line in _logical_lines(text):
        pair = _PAIR.fullmatch(line)
        assert pair is not None  # it fits any line
        found[_unescaped(pair[1])] = _unescaped(pair[2]).rstrip()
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


def _unescaped(text: str) -> str:
    def plain(escape: re.Match[str]) -> str:
        code = escape[1]
        return chr(int(code[1:], 16)) if len(code) == 5 else _CONTROLS.get(code, code)

    return storable(_ESCAPE.sub(plain, text))


def core(properties: Mapping[str, str]) -> tuple[WorkloadProperties, tuple[str, ...]]:
    """The workload that these properties describe, and the names of those that have no effect. Raises `BadPlan`."""
    known = {field.name.replace("_", "."): field for field in fields(WorkloadProperties)}
    values: dict[str, Any] = {}
    idle: list[str] = []
    problems: list[TopologyProblem] = []
    if len(properties) > SETTINGS:
        raise BadPlan(
            [TopologyProblem("properties", f"there are more than {SETTINGS}", "name a property file of YCSB")]
        )
    for name, text in properties.items():
        if len(problems) >= PROBLEMS:
            break
        if name in known:
            try:
                values[known[name].name] = _value(name, str(known[name].type), text.strip())
            except ValueError as error:
                problems.append(TopologyProblem(name, f"{quoted(text)} is not valid", str(error)))
        elif name in _WITHOUT_EFFECT or name.startswith(_FAMILIES):
            problems += _refused_value(name, text.strip())
            idle.append(name)
        else:
            near = difflib.get_close_matches(name[:60], [*known, *_WITHOUT_EFFECT], n=1)
            problems.append(
                TopologyProblem(
                    name[:60], "YCSB has no such property", f"did you mean {near[0]}?" if near else "drop it"
                )
            )
    if not problems:
        problems = _contradictions(found := WorkloadProperties(**values))
    if problems:
        raise BadPlan(problems)
    return found, tuple(idle)


def _value(name: str, kind: str, text: str) -> Any:
    """The property's value; the error says what would be valid."""
    if kind == "bool":
        if text.lower() not in ("true", "false"):
            raise ValueError("use true or false")
        return text.lower() == "true"
    if kind == "str":
        choices = _CHOICES.get(name)
        if choices and text.lower() not in choices:
            raise ValueError(f"use {', '.join(choices[:-1])} or {choices[-1]}")
        return text.lower() if choices else storable(text)
    least, most = int(name in _AT_LEAST_ONE), 1.0 if name in _SHARES else _MOST
    value = _number(_WITH_UNITS.get(name, int if kind == "int" else float), text)
    if value is None or not least <= value <= most:
        bounds = "from 0 to 1" if name in _SHARES else f"from {least} on"
        raise ValueError(f"use a {'whole ' if kind == 'int' else ''}number {bounds}")
    return value


def _number(kind: Callable[[str], float], text: str) -> float | None:
    try:
        return kind(text)
    except ValueError:
        return None


def _refused_value(name: str, text: str) -> list[TopologyProblem]:
    """Names without effect whose value asks for something that would be missed."""
    if name == "workload" and text not in _CORE_WORKLOADS:
        return [TopologyProblem(name, f"{text} is not available", "only YCSB's core workload runs here")]
    if name == "tikv.type" and text != "raw":
        return [
            TopologyProblem(name, f"the core workload does not run in transactions ({text})", "use the workload bank")
        ]
    return []


def _contradictions(core: WorkloadProperties) -> list[TopologyProblem]:
    problems = []
    if core.insertstart + core.insertcount > core.recordcount or core.insertstart >= core.recordcount:
        problems.append(
            TopologyProblem(
                "recordcount", "it is smaller than insertstart and insertcount together", "give a larger one"
            )
        )
    if core.record_bytes + core.zeropadding > MOST_RECORD_BYTES:
        wrong = f"a record would have more than {MOST_RECORD_BYTES >> 20} MiB"
        problems.append(
            TopologyProblem("fieldlength", wrong, "lower --value-bytes, fieldlength, fieldcount or zeropadding")
        )
    if core.threadcount > THREADS:
        problems.append(TopologyProblem("threadcount", f"it is above the limit of {THREADS}", "give fewer threads"))
    if core.minscanlength > core.maxscanlength:
        problems.append(TopologyProblem("maxscanlength", "it is smaller than minscanlength", "give a larger one"))
    if not 0 < core.exponential_percentile < 100 or not core.exponential_frac > 0:
        problems.append(
            TopologyProblem("exponential.percentile", "it is not between 0 and 100", "YCSB's default is 95")
        )
    proportions = (
        core.readproportion,
        core.updateproportion,
        core.insertproportion,
        core.scanproportion,
        core.readmodifywriteproportion,
    )
    if not sum(proportions):
        problems.append(TopologyProblem("readproportion", "all proportions are 0", "give one that is not"))
    return problems


released.add_old_names(globals())
