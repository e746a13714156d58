"""The fields of a drill file, as records for msgspec."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from drillyard.inputs.limits import TABLES

Time = float | str  # seconds, or a duration with its unit
Tables = Meta(max_length=TABLES)


class _Table(Struct, frozen=True, forbid_unknown_fields=True):
    pass


class TruthTable(_Table, frozen=True):
    causes: tuple[str, ...]
    members: Annotated[list[str], Tables]


class LimitsTable(_Table, frozen=True):
    diagnose_s: Time
    restore_s: Time
    stays_s: Time


class ClusterTable(_Table, frozen=True):
    pd: int = 3
    tikv: int = 3
    leader: str = ""


class LoadTable(_Table, frozen=True):
    workload: str = "a"
    rate: int = 200
    keys: int = 1000


class FaultTable(Struct, frozen=True):
    """Its other fields are the options of its kind."""

    at_s: Time
    kind: str
    target: str


class StepTable(Struct, frozen=True):
    """Its other fields are the arguments of its action."""

    action: str
    member: str = ""


class DrillFile(_Table, frozen=True):
    title: str
    truth: TruthTable
    faults: Annotated[list[FaultTable], Tables]
    solution: Annotated[list[StepTable], Tables]
    limits: LimitsTable
    ticket: str = ""
    cluster: ClusterTable = ClusterTable()
    load: LoadTable = LoadTable()
