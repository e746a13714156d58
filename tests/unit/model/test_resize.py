"""Tests for choosing the members to add or remove when a cluster is resized."""

from __future__ import annotations

from dataclasses import replace

import pytest

from drillyard.model import resize
from drillyard.model.resize import ClusterSize
from drillyard.model.topology import PURPOSES, Member, Role, ServerPaths, Topology, TopologyError
from drillyard.runtimes.plan_files import decode_topology, encode_topology


def settled(topology: Topology, first_port: int = 3000) -> Topology:
    keys = [(member.name, purpose) for member in topology.members for purpose in PURPOSES[member.role]]
    return topology.settle({key: first_port + i for i, key in enumerate(keys)})


def start_flag(topology: Topology, name: str) -> str:
    return next(
        flag
        for flag in topology.flags_of(topology.member(name), ServerPaths("data"))
        if flag.startswith(("--initial-cluster=", "--join="))
    )


def test_a_grown_topology_is_the_one_that_up_would_make() -> None:
    grown = resize.add_members(resize.add_members(Topology.of(1, 1), Role.TIKV, 4), Role.PD, 3)
    assert grown == Topology.of(3, 4)
    assert resize.add_members(grown, Role.TIKV, 2) == grown


def test_new_members_inherit_settings_and_get_unique_names() -> None:
    config = {"log.level": "warn"}
    members = (Member("pd0", Role.PD), Member("tikv1", Role.TIKV, flags=("--labels=zone=a",), config=config))
    new = resize.add_members(Topology(members), Role.TIKV, 3).of_role(Role.TIKV)[1:]
    assert [member.name for member in new] == ["tikv2", "tikv3"]
    assert all(member.flags == ("--labels=zone=a",) and member.config == config for member in new)


def test_the_last_members_leave_first() -> None:
    topology = Topology.of(3, 5)
    assert [member.name for member in resize.members_to_remove(topology, Role.TIKV, 3)] == ["tikv4", "tikv3"]
    assert resize.members_to_remove(topology, Role.TIKV, 5) == resize.members_to_remove(topology, Role.TIKV, None) == ()


def test_pds_keep_their_original_bootstrap_flag() -> None:
    one = settled(Topology.of(1, 1))
    two = resize.with_join_flags(settled(resize.add_members(one, Role.PD, 2), 4000), one)
    assert start_flag(two, "pd0") == start_flag(one, "pd0") == "--initial-cluster=pd0=http://127.0.0.1:3001"
    assert start_flag(two, "pd1") == "--join=http://127.0.0.1:3000"
    three = settled(Topology.of(3, 1))
    left = resize.remove_member(resize.with_memberships(three), "pd2")
    assert start_flag(left, "pd0") == start_flag(three, "pd0")
    assert decode_topology(encode_topology(two)) == two, "the flags must survive saving the plan"
    again = resize.with_rejoin_flag(three, "pd0")
    assert start_flag(again, "pd0") == f"--join=http://{three.pd_endpoints[1]},http://{three.pd_endpoints[2]}"
    assert start_flag(again, "pd1") == start_flag(three, "pd1")


def test_scale_out_target_never_removes_members() -> None:
    assert resize.scale_out_target(Topology.of(1, 3), Topology.of(1, 4)) == ClusterSize(1, 4)
    for asked in (Topology.of(1, 3), Topology.of(1, 2), Topology.of(3, 2)):
        assert resize.scale_out_target(Topology.of(1, 3), asked) is None
    renamed = replace(Topology.of(1, 1), members=(Member("other", Role.PD), Member("tikv0", Role.TIKV)))
    assert resize.scale_out_target(Topology.of(1, 1), renamed) is None


def test_resize_target_requires_matching_member_names() -> None:
    for size in (ClusterSize(1, 4), ClusterSize(1, 1), ClusterSize(3, 2)):
        assert resize.resize_target(Topology.of(1, 3), Topology.of(size.pd or 0, size.tikv or 0)) == size
    renamed = replace(Topology.of(1, 1), members=(Member("other", Role.PD), Member("tikv0", Role.TIKV)))
    for asked in (Topology.of(1, 3), Topology.of(1, 0), renamed):
        assert resize.resize_target(Topology.of(1, 3), asked) is None


def test_a_size_must_be_given_and_possible() -> None:
    for wrong in ({}, {"pd": 0}, {"tikv": 0}, {"tikv": 51}):
        with pytest.raises(TopologyError):
            ClusterSize(**wrong)


@pytest.mark.parametrize(
    ("stores", "now", "wanted"),
    [
        (3, 1, 3),
        (5, 3, 3),
        (2, 3, 1),
        (1, 3, 1),
        (5, 5, 5),  # a custom replica count is kept
        (3, 5, 5),  # even if there are too few stores for it
    ],
)
def test_regions_have_as_many_replicas_as_in_a_new_cluster(stores: int, now: int, wanted: int) -> None:
    assert resize.replicas_after_resize(Topology.of(1, 4), stores, now) == wanted


def test_configured_replica_count_is_capped_by_store_count() -> None:
    members = (Member("pd0", Role.PD, config={"replication.max-replicas": 5}), *Topology.of(1, 5).of_role(Role.TIKV))
    assert resize.replicas_after_resize(Topology(members), 6, 3) == 5
    assert resize.replicas_after_resize(Topology(members), 3, 3) == 3
