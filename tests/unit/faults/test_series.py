"""The seeded series of faults, and the validation of its settings."""

from itertools import islice
from types import SimpleNamespace

import pytest

from drillyard.cli.commands.running import CHAOS
from drillyard.errors import Misuse
from drillyard.faults.series import CHAOS_KINDS, DEFAULT_KINDS, ChaosPlan, fault_series, supported_kinds

MEMBERS = ["pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2"]


def first(count, seed, members=MEMBERS):
    series = islice(fault_series(ChaosPlan(seed, DEFAULT_KINDS), members), count)
    return [(round(delay_s, 1), fault.kind, fault.target) for delay_s, fault in series]


def test_a_seed_gives_the_same_series_in_every_release():
    assert first(4, 1) == [(1.3, "cut", "tikv2"), (11.3, "pause", "tikv1"), (9.7, "kill", "pd1"), (11.0, "kill", "pd0")]
    assert first(20, 1, MEMBERS[::-1]) == first(20, 1) != first(20, 2)


@pytest.mark.parametrize("seed", range(20))
def test_every_member_and_kind_comes_once_before_any_comes_twice(seed):
    series = first(12, seed)
    assert sorted(target for _, _, target in series[:6]) == sorted(target for _, _, target in series[6:]) == MEMBERS
    assert {kind for _, kind, _ in series[:3]} == set(DEFAULT_KINDS)
    assert 1 <= series[0][0] <= 3
    assert all(8 <= delay_s <= 12 for delay_s, _, _ in series[1:])


def test_settings_are_read_as_people_type_them():
    assert ChaosPlan.from_user_input(0, "cut, kill,cut", "1m") == ChaosPlan(0, ("kill", "cut"), 60.0)


@pytest.mark.parametrize(
    ("seed", "kinds", "interval", "message"),
    [
        (1, "kil", None, "did you mean kill"),
        (1, "wipe", None, "choose from: kill, pause"),
        (1, "", None, "no fault kind ''"),
        (1, (), 0.5, "from 1s to 24h"),
        (1, (), "soon", "the chaos interval"),
        (-1, (), None, "whole number"),
    ],
)
def test_bad_settings_are_refused(seed, kinds, interval, message):
    with pytest.raises(Misuse, match=message):
        ChaosPlan.from_user_input(seed, kinds, interval)


def test_an_unsupported_kind_is_left_out_of_the_defaults_but_refused_if_asked_for():
    real_servers = [SimpleNamespace(name="tikv0", abilities=frozenset())]
    assert supported_kinds((), real_servers) == ("kill", "pause")
    with pytest.raises(Misuse, match="--relays"):
        supported_kinds(("kill", "cut"), real_servers)


def test_the_help_names_every_kind():
    assert all(kind in CHAOS.text for kind in CHAOS_KINDS)
