"""Test when the results of connectivity probes may be reused."""

import pytest

from drillyard.model.observation import ObservedLinks, ObservedPdHealth, Probe, ProbeFailure, Reading
from drillyard.probes.unchanged_links import ConnectivityCache
from drillyard.runtimes.compose.member_routes import ContainerIpRoute, RelayRoute
from drillyard.runtimes.contract import MemberRoute
from drillyard.runtimes.kubernetes.forwarding import ForwardedRoute

MEMBERS = ("pd0", "tikv0")
HEALTHY = [
    Reading("tikv0", Probe.LINKS, 1, 2, ObservedLinks()),
    Reading("pd0", Probe.PD_HEALTH, 1, 2, ObservedPdHealth((("pd0", True),))),
]
PROBLEMS = {
    "no response": Reading("tikv1", Probe.LINKS, 1, 2, failure=ProbeFailure("timed-out", "no response")),
    "cut": Reading("tikv1", Probe.LINKS, 1, 2, ObservedLinks(cut=("pd0",))),
    "slow": Reading("tikv1", Probe.LINKS, 1, 2, ObservedLinks(slow=("pd0",))),
    "unhealthy": Reading("pd1", Probe.PD_HEALTH, 1, 2, ObservedPdHealth((("pd0", True), ("pd1", False)))),
}


@pytest.mark.parametrize(
    ("then", "now", "expected"), [(0, 0, HEALTHY), (1, 2, None), (1, None, None), (None, 1, None), (None, None, None)]
)
def test_results_are_reused_only_at_the_version_at_which_the_probes_began(then, now, expected):
    cache = ConnectivityCache(lambda: now)
    cache.put(then, MEMBERS, HEALTHY)
    assert cache.get(MEMBERS) == expected


def test_results_are_not_reused_for_other_members():
    cache = ConnectivityCache(lambda: 1)
    cache.put(1, MEMBERS, HEALTHY)
    assert cache.get((*MEMBERS, "tikv1")) is None


@pytest.mark.parametrize("problem", PROBLEMS.values(), ids=PROBLEMS)
def test_a_problem_is_not_cached_and_drops_earlier_results(problem):
    cache = ConnectivityCache(lambda: 1)
    cache.put(1, MEMBERS, HEALTHY)
    cache.put(1, MEMBERS, [*HEALTHY, problem])
    assert cache.get(MEMBERS) is None


@pytest.mark.parametrize("route_type", [MemberRoute, ContainerIpRoute, RelayRoute, ForwardedRoute])
def test_results_are_never_reused_on_a_real_network(route_type):
    route = object.__new__(route_type)  # the constructors need a running cluster
    cache = ConnectivityCache(route.intact_network_version)
    cache.put(cache.network_version(), MEMBERS, HEALTHY)
    assert cache.get(MEMBERS) is None
