"""Finds episodes by their event, and solves the simplest one."""

from itertools import count

from drillyard.drills.rulesets.episode.generator import generate_episode


def first_seed_with(name):
    return next(seed for seed in count() if generate_episode(1, seed).expected.events[0].name == name)


def killed_store():
    """Return a seed of `episode-1` in which a store is killed, and the store's name."""
    seed = first_seed_with("store-killed")
    [store] = generate_episode(1, seed).expected.events[0].cause.subjects
    return seed, store


def repair_calls(store):
    """Return the calls that handle a killed store, followed by more waits than the episode needs to end by itself."""
    wait = "pages", {"wait_s": 60}
    start, diagnose = {"member": store, "command": "start"}, {"cause": "killed", "subject": store}
    return [wait, ("service", start), ("diagnose", diagnose), *[wait] * 5]
