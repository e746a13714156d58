"""Tests that a store's caches and buffers fit its memory limit. The defaults are from TiKV 8.5.5's source."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
import yaml

from drillyard.emulator.tikv.configuration import build_config
from drillyard.inputs.quantities import parse_bytes
from drillyard.model.topology import Config, Member, Role, Topology, flatten, render_config
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.runtimes.containers import container_settings
from drillyard.runtimes.kubernetes.manifests import build_objects
from drillyard.runtimes.kubernetes.pod_settings import PodSettings
from drillyard.runtimes.store_settings import SMALL_MACHINE, memory_settings

MIB = 1 << 20
CACHE = "storage.block-cache.capacity"
COMPOSE_FILE = Path(__file__).parents[3] / "subjects" / "tikv" / "docker-compose.yaml"
WRITE_BUFFERS = 5  # max-write-buffer-number, and storage.flow-control.memtables-threshold


def worst_case_mib(config: Config, limit_mib: int) -> float:
    """Return the memory that a store uses when every cache, buffer and quota is full."""

    def size(key: str, default_mib: float) -> float:
        return parse_bytes(str(config[key])) / MIB if key in config else default_mib

    families = {"defaultcf": 128, "writecf": 128, "lockcf": 32, "raftcf": 128}
    memtables = WRITE_BUFFERS * sum(size(f"rocksdb.{name}.write-buffer-size", mib) for name, mib in families.items())
    raft_log = max(  # a store uses only one of the two engines
        size("raft-engine.memory-limit", 0.15 * limit_mib),
        WRITE_BUFFERS * size("raftdb.defaultcf.write-buffer-size", 128),
    )
    # TiKV raises this quota to scheduler-pending-write-threshold.
    transactions = max(size("storage.memory-quota", 256), 100)
    coprocessor = size("server.end-point-memory-quota", max(500, limit_mib / 8))
    return size(CACHE, 0.45 * limit_mib) + memtables + raft_log + transactions + coprocessor


def compose_settings(text: str) -> list[Config]:
    configs = yaml.safe_load(text)["configs"]
    return [flatten(tomllib.loads(configs[f"tikv{number}-config"]["content"])) for number in range(3)]


def test_the_defaults_of_tikv_do_not_fit() -> None:
    assert worst_case_mib(SMALL_MACHINE, 1536) > 2 * 1536


def test_the_compose_file_leaves_a_quarter_of_its_limit_free() -> None:
    text = COMPOSE_FILE.read_text()
    assert yaml.safe_load(text)["services"]["tikv0"]["mem_limit"] == "${TIKV_MEMORY:-1536m}"
    for config in compose_settings(text):
        assert worst_case_mib(config, 1536) == 512 + 300 + 80 + 128 + 128 <= 0.75 * 1536
        assert "memory-usage-limit" not in config, "TiKV would refuse to start with a lower TIKV_MEMORY"


@pytest.mark.parametrize("limit_mib", [768, 1000, 1024, 1536, 2048, 8192, 65536])
def test_the_sizes_follow_the_limit(limit_mib: int) -> None:
    raised_by_tikv = max(0, 100 - limit_mib // 12)
    assert worst_case_mib(memory_settings(limit_mib * MIB), limit_mib) <= 0.75 * limit_mib + raised_by_tikv


def test_no_size_is_zero_and_no_write_buffer_exceeds_its_default() -> None:
    assert set(memory_settings(1).values()) == {"1MB"}
    assert {size for key, size in memory_settings(1 << 40).items() if "write-buffer" in key} == {"128MB", "32MB"}


@pytest.mark.parametrize(
    ("limit", "cache"),
    [("", "512MB"), ("3g", "1024MB"), ("1.5G", "512MB"), ("768mb", "256MB"), ("0", None), ("x", "512MB")],
)
def test_a_compose_cluster_is_sized_for_its_own_limit(tmp_path: Path, limit: str, cache: str | None) -> None:
    plan = ComposePlan("a", tmp_path, "a", Topology.of(), variables={"TIKV_MEMORY": limit} if limit else {})
    plan.write_file()
    assert [config.get(CACHE) for config in compose_settings(plan.file.read_text())] == [cache] * 3


@pytest.mark.parametrize("limit_mib", [0, 1536, 4096])
def test_pods_are_sized_for_their_own_limit(limit_mib: int) -> None:
    settings = PodSettings(memory={Role.PD: 512 * MIB, Role.TIKV: limit_mib * MIB})
    (files,) = (one["data"] for one in build_objects("a", Topology.of(), settings) if one["kind"] == "ConfigMap")
    config = flatten(tomllib.loads(files["tikv-0.toml"]))
    assert memory_settings(limit_mib * MIB).items() <= config.items()
    assert (CACHE in config) == bool(limit_mib)


def test_a_setting_of_the_topology_takes_precedence() -> None:
    store = Member("tikv0", Role.TIKV, config={CACHE: "64MB"})
    assert container_settings(Topology((Member("pd0", Role.PD), store)), store, 1536 * MIB)[CACHE] == "64MB"


def test_the_emulated_store_accepts_the_settings(tmp_path: Path) -> None:
    file = tmp_path / "tikv.toml"
    file.write_text(render_config(compose_settings(COMPOSE_FILE.read_text())[0]))
    assert build_config([f"--config={file}", "--pd=127.0.0.1:2379"]).keys[CACHE] == 512 * MIB
