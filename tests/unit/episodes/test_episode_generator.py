"""Generated episodes have the promised shape."""

from collections import Counter

import pytest

from drillyard.drills import catalogue
from drillyard.drills.rulesets.episode.generator import LEVELS, SINGLE_EVENTS, generate_episode, plan_episode
from drillyard.drills.rulesets.episode.sources import SUITE
from drillyard.drills.trial.options import build_session_terms

HASHES = {1: "ddc3e7c14c54", 2: "5cb05f026931", 3: "b98b8e5375b7", 4: "fb15cb03300e"}


@pytest.mark.parametrize("level", LEVELS)
def test_the_generator_is_unchanged(level):
    """If it has changed, raise the suite's version and run `python -m tools.shifts`."""
    assert (catalogue.VERSIONS["episodes"], catalogue.hash_of(f"episode-{level}")) == (3, HASHES[level])


@pytest.mark.parametrize(("level", "counts"), [(1, {1}), (2, {1, 2}), (3, {2})])
def test_an_episode_has_a_small_cluster_and_time_for_its_events(level, counts):
    episodes = [generate_episode(level, seed) for seed in range(150)]
    assert {len(episode.expected.events) for episode in episodes} == counts
    for episode in episodes:
        assert episode.setup.tikv <= 5
        assert len({labels["zone"] for labels in episode.setup.labels.values()}) == 3
        for event in episode.expected.events:
            assert not event.is_harmless
            assert event.starts_s < event.settles_s < event.ends_s <= episode.limits.restore_s
            assert event.cause is None or event.due_s - event.starts_s >= 600


def test_level_1_has_every_kind_of_event_and_no_complication():
    events = [event for seed in range(1500) for event in plan_episode(1, seed)[1]]
    assert len({event.criteria.name for event in events}) == len(SINGLE_EVENTS)
    assert not any(event.complications for event in events)


def test_two_events_share_no_member_and_no_complication():
    for _, events in (plan_episode(3, seed) for seed in range(300)):
        used = Counter(name for one in events for name in (*one.criteria.members, *one.complications))
        assert max(used.values()) == 1


@pytest.mark.parametrize("levels", [(1, 2, 3), (4,)])
def test_the_task_and_the_time_limit_reveal_nothing(levels, tmp_path):
    episodes = [generate_episode(level, seed) for level in levels for seed in range(20)]
    assert len({(build_session_terms(one, tmp_path).task, one.limits) for one in episodes}) == 1


def test_a_seed_tells_whether_it_is_for_testing():
    assert catalogue.seed_in_suite("episode-1", 7) == 7
    titles = (generate_episode(1, SUITE.first_test_seed + offset).title for offset in (-1, 0))
    assert ["test split" in title for title in titles] == [False, True]
