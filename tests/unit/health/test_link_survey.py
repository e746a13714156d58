"""A survey tests few links on a large cluster, but must still blame the right stores."""

import asyncio

import pytest

from drillyard.errors import NotServed
from drillyard.health.findings.rules import find_all
from drillyard.health.findings.survey import Survey, SurveyedMember
from drillyard.model.links import CLIENTS
from drillyard.operations.survey.collect import take_survey

STORES = 40


class LinksOnly:
    """A survey source that can only measure round trips."""

    def __init__(self, slow, silent):
        self.slow, self.silent, self.tested = slow, silent, 0

    async def round_trips(self, member, peers):
        if member in self.silent:
            return {CLIENTS: None}
        self.tested += len(peers)
        times = {peer: 0.3 if {member, peer} & self.slow else 0.001 for peer in peers}
        return {CLIENTS: 0.001} | times | dict.fromkeys(self.silent & set(peers))

    def __getattr__(self, name):
        async def fail(*arguments):
            raise NotServed(name)

        return fail


def blamed_for_slow_links(source):
    known = Survey(tuple(SurveyedMember(f"tikv{number}") for number in range(STORES)))
    findings = find_all(asyncio.run(take_survey(source, known)))
    return {name for finding in findings if finding.cause == "link-slow" for name in finding.subjects}


@pytest.mark.parametrize("first", [5, 15, 25, 37])
@pytest.mark.parametrize(("slow", "silent"), [([0], []), ([0, 2], []), ([0, 1, 2], []), ([0], [1]), ([1], [0, 2])])
def test_only_the_slow_stores_are_blamed_wherever_they_are_in_the_list(first, slow, silent):
    slow, silent = ({f"tikv{first + offset}" for offset in offsets} for offsets in (slow, silent))
    assert blamed_for_slow_links(LinksOnly(slow, silent)) == slow


def test_a_healthy_cluster_needs_no_further_tests():
    source = LinksOnly(set(), set())
    assert blamed_for_slow_links(source) == set()
    assert source.tested < 1.5 * STORES
