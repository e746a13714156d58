"""Tests of YCSB property files, load plan validation, and the operations and records that a plan generates."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from drillyard.load import BadPlan, LoadPlan
from drillyard.load.operations import LoadOperationKind, OperationGenerator
from drillyard.load.properties import WORKLOADS, WorkloadProperties, parse, validate_properties
from drillyard.load.records import RecordGenerator

FILE = """# Yahoo! Cloud System Benchmark
! an old comment
recordcount=2000
operationcount : 500
workload=site.ycsb.workloads.CoreWorkload
  readproportion 0.5
updateproportion=\\
    0.5
requestdistribution=zipfian
table = with\\u0020space
readallfields=true
"""


def test_a_property_file_of_ycsb() -> None:
    found, ignored = validate_properties(parse(FILE))
    assert found == WorkloadProperties(
        recordcount=2000,
        operationcount=500,
        readproportion=0.5,
        updateproportion=0.5,
        requestdistribution="zipfian",
        table="with space",
    )
    assert ignored == ("workload", "readallfields")


@pytest.mark.parametrize(
    ("properties", "said"),
    [
        ({"readpropotion": "1"}, "readpropotion: unknown YCSB property; did you mean readproportion?"),
        ({"requestdistribution": "normal"}, "use zipfian, uniform, latest, hotspot, sequential or exponential"),
        ({"recordcount": "0"}, "recordcount: '0' is not valid; use a whole number from 1 to 1e+15"),
        ({"recordcount": "1e3"}, "use a whole number from 1 to 1e+15"),
        ({"readproportion": "nan"}, "use a number from 0 to 1e+15"),
        ({"hotspotdatafraction": "2"}, "use a number from 0 to 1"),
        ({"writeallfields": "yes"}, "use true or false"),
        ({"readproportion": "0", "updateproportion": "0"}, "all operation proportions are 0"),
        ({"insertstart": "5", "insertcount": "996"}, "recordcount: too small"),
        ({"workload": "site.ycsb.workloads.TimeSeriesWorkload"}, "use YCSB's core workload"),
        ({"tikv.type": "txn"}, "use the bank workload"),
    ],
)
def test_invalid_properties_are_rejected(properties: dict[str, str], said: str) -> None:
    with pytest.raises(BadPlan) as refused:
        validate_properties(properties)
    assert said in str(refused.value)


def test_plan_overrides_workload_properties() -> None:
    plan = LoadPlan("b", rate=400, keys=50, value_bytes=64, duration_s=1.5, properties={"readproportion": "0.9"})
    found, _ = plan.core()
    assert (found.target, found.recordcount, found.fieldcount, found.fieldlength) == (400, 50, 1, 64)
    assert (found.readproportion, found.updateproportion, found.maxexecutiontime) == (0.9, 0.05, 1.5)
    assert LoadPlan.from_json(plan.to_json()) == plan


@pytest.mark.parametrize("plan", [LoadPlan("g"), LoadPlan(timeout_s=0), LoadPlan("bank", keys=1), LoadPlan(rate=-1)])
def test_plans_that_cannot_be_run(plan: LoadPlan) -> None:
    with pytest.raises(BadPlan):
        plan.core()


@pytest.mark.parametrize("name", sorted(WORKLOADS))
def test_operations_come_in_the_proportions_of_the_workload(name: str) -> None:
    found, _ = LoadPlan(name).core()
    operations = OperationGenerator(found, random.Random(3))
    drawn = [operations.next() for _ in range(4000)]
    counts = Counter(each.act for each in drawn)
    wanted = {
        LoadOperationKind.READ: found.readproportion,
        LoadOperationKind.UPDATE: found.updateproportion,
        LoadOperationKind.INSERT: found.insertproportion,
        LoadOperationKind.SCAN: found.scanproportion,
        LoadOperationKind.READ_MODIFY_WRITE: found.readmodifywriteproportion,
    }
    for act, proportion in wanted.items():
        assert counts[act] / 4000 == pytest.approx(proportion, abs=0.03)
    again = OperationGenerator(found, random.Random(3))
    assert [again.next() for _ in range(4000)] == drawn


def test_record_is_chosen_only_after_all_earlier_inserts_finish() -> None:
    core = WorkloadProperties(
        recordcount=10, insertproportion=0.5, readproportion=0.5, updateproportion=0, requestdistribution="latest"
    )
    operations = OperationGenerator(core, random.Random(3))
    inserts: list[int] = []
    while len(inserts) < 3:
        operation = operations.next()
        if operation.act is LoadOperationKind.INSERT:
            inserts.append(operation.record)
    assert inserts == [10, 11, 12]
    operations.mark_insert_finished(11)
    assert max(operations.choose_record() for _ in range(200)) == 9
    operations.mark_insert_finished(10)
    assert max(operations.choose_record() for _ in range(200)) == 11


def test_records_match_ycsb_and_values_are_unique() -> None:
    records = RecordGenerator(WorkloadProperties(fieldcount=3, fieldlength=20), random.Random(1), run=5)
    assert records.key(records.record_id(0)) == b"usertable:user6284781860667377211"
    assert records.parse_record_id(records.key(records.record_id(7))) == records.record_id(7)
    value = records.new_value()
    changed = records.updated_value(value)
    parts, new_parts = value.split(b"\n"), changed.split(b"\n")
    assert [len(part) for part in new_parts] == [20, 20, 20]
    assert sum(part != new for part, new in zip(parts, new_parts, strict=True)) == 1
    ordered = RecordGenerator(WorkloadProperties(insertorder="ordered", zeropadding=8), random.Random(1), run=5)
    assert ordered.key(ordered.record_id(42)) == b"usertable:user00000042"
    short = RecordGenerator(WorkloadProperties(fieldcount=1, fieldlength=1), random.Random(1), run=5)
    assert len({short.new_value() for _ in range(1000)}) == 1000


@pytest.mark.parametrize("size", [12, 13, 65_535, 65_536, 65_548, 3_000_001])
def test_a_value_has_the_wanted_size(size: int) -> None:
    workload, _ = LoadPlan(value_bytes=size).core()
    assert len(RecordGenerator(workload, random.Random(1), run=5).new_value()) == workload.record_bytes == size


@pytest.mark.parametrize("name", ["fieldlength", "fieldcount", "zeropadding"])
def test_oversized_record_is_rejected(name: str) -> None:
    with pytest.raises(BadPlan, match="larger than 128 MiB"):
        validate_properties({name: "1000000000"})


def test_properties_of_go_ycsb() -> None:
    text = "keyprefix=k\nwriteallfields=TRUE\nfieldlengthdistribution=Uniform\ntikv.apiversion=V2\nmysql.host=h"
    found, idle = validate_properties(parse(text))
    assert (found.keyprefix, found.writeallfields, found.fieldlengthdistribution) == ("k", True, "uniform")
    assert idle == ("tikv.apiversion", "mysql.host")
