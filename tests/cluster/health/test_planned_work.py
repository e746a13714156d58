"""What `verify` says while a store is being removed."""

from drillyard.model.topology import Topology
from tests.support.removals import follow_a_removal


def test_a_removal_fails_verify_only_once_it_has_stalled(virtual_cluster):
    virtual_cluster(follow_a_removal, Topology.of(1, 4))
