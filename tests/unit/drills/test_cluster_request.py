"""Tests for building and validating the cluster request for a drill."""

import asyncio
import re
from dataclasses import replace

import pytest

from drillyard.api import Yard
from drillyard.drills import catalogue
from drillyard.drills.check import build_check_cases, build_look_alike_cases
from drillyard.drills.run import _USES_OF_ABILITIES, build_cluster_request, can_run_on, load_for_cluster
from drillyard.drills.spec.drill import Phase, PhaseTrigger, PlannedFault
from drillyard.errors import ExecutableUnusable, Misuse
from drillyard.faults.fault import FaultRefused
from drillyard.model.member import EMULATED, Ability
from drillyard.model.resize import add_members
from drillyard.model.topology import Profile, Role, Topology
from drillyard.runtimes import registry
from drillyard.runtimes.contract import UpRequest

FULL = catalogue.load("store-full", 1)
CUT = replace(FULL, phases=(Phase(PhaseTrigger.HEALTHY, 1, (PlannedFault("cut", "tikv0"),)),))
REAL = UpRequest(tikv_binary="tikv-server")
PODS = UpRequest(runtime="kubernetes")


def test_only_drills_that_need_relays_use_them():
    assert (build_cluster_request(CUT, REAL).relays, build_cluster_request(FULL, REAL).relays) == (True, False)


def test_real_stores_get_reserve_space_and_topology_settings_win():
    assert build_cluster_request(FULL, UpRequest()).topology == Topology.of()
    members = Topology.of().members
    own = Topology((*members[:-1], replace(members[-1], config={"raftstore.capacity": "1GB"})), Profile.UPSTREAM)
    topology = build_cluster_request(FULL, replace(REAL, topology=own)).topology
    assert topology.profile is Profile.UPSTREAM
    assert topology.member("tikv2").config == {"raftstore.capacity": "1GB", "storage.reserve-space": "64MB"}
    assert topology.member("pd0").config == {}


@pytest.mark.parametrize("asked", [REAL, UpRequest(runtime="compose"), UpRequest(runtime="kubernetes")])
@pytest.mark.parametrize(("settings", "capacity"), [({}, "960MB"), ({"raftstore.capacity": "5GB"}, "5GB")])
def test_real_stores_get_a_capacity_unless_the_drill_sets_one(asked, settings, capacity):
    drill = catalogue.load("store-lost", 1)
    request = build_cluster_request(replace(drill, setup=replace(drill.setup, tikv_settings=settings)), asked)
    stores = add_members(request.topology, Role.TIKV, 4).of_role(Role.TIKV)
    assert [store.config["raftstore.capacity"] for store in stores] == [capacity] * 4


def test_a_topology_with_other_members_is_refused():
    with pytest.raises(Misuse, match="needs exactly the members pd0, pd1, pd2, tikv0, tikv1, tikv2"):
        build_cluster_request(FULL, UpRequest(topology=Topology.of(5, 3)))


def test_unsupported_fault_is_rejected(monkeypatch):
    bare = registry.RuntimeEntry("bare", "bare.json", Profile.LAPTOP, {EMULATED: frozenset()})
    monkeypatch.setitem(registry.RUNTIMES, "bare", bare)
    with pytest.raises(
        FaultRefused, match="the drill cannot run on the bare runtime, because it cuts or slows a network link"
    ):
        build_cluster_request(CUT, UpRequest(runtime="bare"))


def test_real_servers_are_rejected_with_what_the_drill_does():
    real = UpRequest(runtime="local", pd_binary="pd-server", tikv_binary="tikv-server")
    with pytest.raises(FaultRefused) as refused:
        build_cluster_request(catalogue.load("long-recovery", 1), real)
    assert refused.value.problem == "the drill needs emulated servers, because it slows a store's start"


@pytest.mark.parametrize(
    "name", ["evicted-on-purpose", "frozen-volume", "pd-disk-hung", "pd-slow-disk", "slow-store", "two-slow-stores"]
)
def test_drills_with_a_slow_disk_run_on_real_servers_behind_relays(name):
    real = UpRequest(runtime="local", pd_binary="pd-server", tikv_binary="tikv-server")
    assert build_cluster_request(load_for_cluster(name, 1, real), real).relays


def test_every_ability_can_be_named_in_a_refusal():
    assert set(_USES_OF_ABILITIES) == set(Ability)


@pytest.mark.parametrize("name", catalogue.names())
def test_acceptance_does_not_depend_on_the_seed(name):
    for asked in (REAL, UpRequest(runtime="compose"), PODS):
        assert len({can_run_on(load_for_cluster(name, seed, asked), asked) for seed in range(1, 7)}) == 1, asked


def test_optional_noise_is_left_out_only_where_it_is_unsupported():
    drill = catalogue.load("host-dead", 6)
    assert [fault.kind for fault in drill.faults] == ["host-down", "latency"]
    assert [fault.kind for fault in load_for_cluster("host-dead", 6, PODS).faults] == ["host-down"]
    assert load_for_cluster("host-dead", 6, UpRequest()) == drill


@pytest.mark.parametrize("name", catalogue.names("oncall-hard"))
def test_a_combination_is_chosen_again_only_if_it_is_unsupported(name, monkeypatch):
    without_slow_disks = replace(registry.LOCAL, by_relays=registry.LOCAL.by_relays - {Ability.SYNC_DELAY})
    monkeypatch.setitem(registry.RUNTIMES, "local", without_slow_disks)
    monkeypatch.setattr(registry, "DEFAULT", without_slow_disks)
    kept = set()
    for seed in range(1, 7):
        usual, drill = catalogue.load(name, seed), load_for_cluster(name, seed, REAL)
        assert can_run_on(drill, REAL)
        assert (drill == usual) == can_run_on(usual, REAL)
        assert build_check_cases(name, seed, REAL)[0].script == drill.solutions[0]
        kept.add(drill == usual)
    assert kept == {True, False}


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("noise = true", 'truth = { causes = ["link-cut"] }'),
        ('action = "restart"', 'action = "replace"'),
    ],
)
def test_an_unsupported_fault_or_step_with_a_chance_is_left_out(tmp_path, old, new):
    (path := tmp_path / "mine.toml").write_text(catalogue.read_source("host-dead").replace(old, new))
    for seed in range(1, 7):
        drill = load_for_cluster(str(path), seed, PODS)
        assert can_run_on(drill, PODS)
        assert drill.truth == catalogue.load("host-dead", seed).truth


@pytest.mark.parametrize(
    ("old", "new"),
    [("noise = true, chance = 0.5", "noise = true"), (r'"restart"(.*), chance = [\d.]+', r'"replace"\1')],
)
def test_what_every_seed_needs_is_required(tmp_path, old, new):
    (path := tmp_path / "mine.toml").write_text(re.sub(old, new, catalogue.read_source("host-dead")))
    for seed in range(1, 7):
        with pytest.raises(Misuse, match="cannot run on the kubernetes runtime, because it") as refused:
            build_cluster_request(load_for_cluster(str(path), seed, PODS), PODS)
        assert "--runtime virtual" in refused.value.fix


def test_an_optional_cause_cannot_replace_an_unsupported_one(tmp_path):
    source = catalogue.read_source("host-dead").replace('kind = "host-down"', 'kind = "cut", chance = 0.5')
    optional = 'truth = [{ causes = ["not-serving"], optional = true }]\n'
    (path := tmp_path / "mine.toml").write_text(optional + source)
    assert not any(can_run_on(load_for_cluster(str(path), seed, PODS), PODS) for seed in range(1, 7))


def test_a_drill_is_refused_if_its_only_true_cause_is_unsupported(tmp_path):
    source = catalogue.read_source("host-dead").replace('kind = "host-down"', 'kind = "cut", chance = 0.5')
    (path := tmp_path / "mine.toml").write_text(source)
    seeds = range(1, 7)
    assert not any(can_run_on(load_for_cluster(str(path), seed, PODS), PODS) for seed in seeds)
    assert {bool(catalogue.load(str(path), seed).truth.causes) for seed in seeds} == {True, False}


def test_look_alikes_are_limited_to_those_that_the_runtime_supports():
    everywhere, on_pods = ({case.drill for case in build_look_alike_cases("bad-config", 1, on)} for on in (None, PODS))
    assert on_pods == {name for name in everywhere if can_run_on(load_for_cluster(name, 1, PODS), PODS)}
    assert set() < on_pods < everywhere


def test_a_binary_that_is_missing_leaves_no_cluster_and_no_tape(tmp_path):
    yard = Yard(tmp_path)
    with pytest.raises(ExecutableUnusable):
        asyncio.run(yard.drill("store-lost", tikv_binary=str(tmp_path / "tikv-server")))
    assert not yard.exists("drill")
    assert not list(tmp_path.glob("tapes/*"))
