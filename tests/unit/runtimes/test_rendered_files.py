"""Tests for the files that `render` prints for Kubernetes, TiDB Operator and tiup."""

import tomllib

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from drillyard.errors import Misuse
from drillyard.inputs.topology_file import parse_topology
from drillyard.model.topology import Profile, Topology
from drillyard.runtimes.kubernetes.manifests import build_objects, labels_of
from drillyard.runtimes.kubernetes.pod_settings import PodSettings
from drillyard.runtimes.vendor_tools import render_tidb_cluster, render_tiup_topology
from drillyard.runtimes.yaml_text import dump_documents

USUAL = Topology.of(profile=Profile.UPSTREAM)
TEXTS = st.text(max_size=20) | st.text("ab #:-\n", max_size=12) | st.sampled_from(["no", "1e3", "0o7", "~", "Null"])
VALUES = st.recursive(
    TEXTS | st.integers() | st.booleans() | st.floats(allow_nan=False),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
)


@given(st.lists(st.dictionaries(TEXTS, VALUES, min_size=1, max_size=3), max_size=2))
def test_yaml_is_read_as_it_was_written(values):
    assert list(yaml.safe_load_all(dump_documents(values))) == values


def test_every_object_and_claim_has_the_labels_and_the_vendors_image():
    objects = build_objects("a_b", Topology.of(5, 4), PodSettings())
    sets = [one["spec"] for one in objects if one["kind"] == "StatefulSet"]
    labelled = [*objects, *(one["template"] for one in sets), *(one["volumeClaimTemplates"][0] for one in sets)]
    assert all(labels_of("a_b").items() <= one["metadata"]["labels"].items() for one in labelled)
    assert {one["metadata"].get("namespace") for one in objects} == {None, "drillyard-a-b"}
    assert [one["template"]["spec"]["containers"][0]["image"] for one in sets] == [
        "pingcap/pd:v8.5.5",
        "pingcap/tikv:v8.5.5",
    ]
    for pod in (one["template"]["spec"] for one in sets):
        assert "readinessProbe" in pod["containers"][0]
        assert list(pod["affinity"]["podAntiAffinity"]) == ["preferredDuringSchedulingIgnoredDuringExecution"]
    assert [one["spec"]["maxUnavailable"] for one in objects if one["kind"] == "PodDisruptionBudget"] == [2, 1]


def test_a_tidb_cluster_has_the_counts_and_settings():
    spec = yaml.safe_load(render_tidb_cluster("basic", Topology.of(1, 5), "v8.1.0"))["spec"]
    assert (spec["version"], spec["pd"]["replicas"], spec["tikv"]["replicas"]) == ("v8.1.0", 1, 5)
    assert tomllib.loads(spec["tikv"]["config"])["raftstore"]["raft-base-tick-interval"] == "100ms"
    assert yaml.safe_load(render_tidb_cluster("basic", USUAL, None))["spec"]["tikv"]["config"] == ""


def test_tiup_members_sharing_a_host_get_distinct_ports():
    found = yaml.safe_load(render_tiup_topology(USUAL))
    ports = [
        port
        for role in ("pd", "tikv")
        for one in found[f"{role}_servers"]
        for key, port in one.items()
        if "port" in key
    ]
    assert len(set(ports)) == len(ports) == 12


def test_tiup_members_on_separate_hosts_use_default_ports():
    text = 'profile = "upstream"\n[[pd]]\nname = "a"\nhost = "h1"\n'
    text += "".join(f'[[tikv]]\nname = "s{n}"\nhost = "h{n}"\n' for n in (1, 2, 3))
    assert yaml.safe_load(render_tiup_topology(parse_topology(text)))["tikv_servers"][1] == {
        "host": "h2",
        "port": 20160,
        "status_port": 20180,
    }


def test_tiup_stores_sharing_a_host_get_host_label():
    found = yaml.safe_load(render_tiup_topology(USUAL))
    assert found["server_configs"] == {"pd": {"replication.location-labels": ["host"]}}
    assert [one["config"]["server.labels.host"] for one in found["tikv_servers"]] == ["127.0.0.1"] * 3


def test_tiup_location_labels_are_global_and_cover_store_labels():
    text = '[pd-config]\nreplication.location-labels = ["zone", "rack"]\n[tikv-config]\nserver.labels.{} = "a"\n'
    found = yaml.safe_load(render_tiup_topology(parse_topology(text.format("rack"))))
    assert found["server_configs"] == {"pd": {"replication.location-labels": ["zone", "rack"]}}
    assert not any("replication.location-labels" in one["config"] for one in found["pd_servers"])
    with pytest.raises(Misuse, match="label 'row' in"):
        render_tiup_topology(parse_topology(text.format("row")))


@pytest.mark.parametrize(
    ("render", "member", "why"),
    [
        (render_tiup_topology, 'flags = ["--labels=a=b"]', "does not support command-line flags"),
        (lambda one: render_tidb_cluster("a", one, None), 'host = "h1"', "identical"),
        (lambda one: build_objects("a", one, PodSettings()), "client-port = 4000", "custom hosts and ports"),
        (lambda one: build_objects("a", one, PodSettings()), 'flags = ["--a\\n--b"]', "line break"),
    ],
)
def test_unsupported_settings_are_rejected(render, member, why):
    with pytest.raises(Misuse, match=why):
        render(parse_topology(f'[[tikv]]\nname = "s"\n{member}\n'))
