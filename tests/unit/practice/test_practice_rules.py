"""Tests of choosing, pacing and remembering practice drills."""

import shutil
from pathlib import Path
from random import Random

import pytest

from drillyard.drills import catalogue
from drillyard.errors import Misuse
from drillyard.practice import pacing
from drillyard.practice.hints import hints_for
from drillyard.practice.progress import FILE, BestPass, read_progress, record_pass
from drillyard.practice.selection import DIFFICULTIES, GROUPS, Choice, exercises, pick_drill


def test_every_drill_comes_up_once_from_easy_to_hard():
    passed, levels = [], {one.name: DIFFICULTIES.index(one.difficulty) for one in exercises()}
    for seed in range(len(levels)):
        passed.append(pick_drill(Choice(), passed, "", Random(seed)))
    assert passed == sorted(passed, key=levels.get)
    assert set(passed) == set(catalogue.names())
    assert {one.group for one in exercises()} == set(GROUPS)


def test_the_next_drill_is_another_one_from_the_group():
    assert pick_drill(Choice(group="combined"), ["two-at-once"], "one-hides-another", Random(1)) == "two-at-once"


@pytest.mark.parametrize("choice", [Choice("nope"), Choice(group="x"), Choice("", "basics", "hard")])
def test_an_impossible_choice_is_rejected(choice):
    with pytest.raises(Misuse, match=r"unknown|has no hard drill"):
        pick_drill(choice, [], "", Random(1))


def test_every_drill_that_heals_itself_is_slowed_down():
    healing = {name for name in catalogue.names() if pacing.heals_itself(name, pacing.suitable_seed(name, 1))}
    assert healing == set(pacing.REPLACEMENTS)
    for name, replacements in pacing.REPLACEMENTS.items():
        assert [old for old in replacements if old not in catalogue.read_source(name)] == []


def test_only_the_last_hint_gives_the_answer():
    assert ["Cause: killed (tikv0)" in hint for hint in hints_for(catalogue.load("store-lost", 1))] == [
        False,
        False,
        True,
    ]
    assert all(all(hints_for(catalogue.load(name, 1))) for name in catalogue.names())


def test_format_1_opens_and_keeps_the_best_pass(tmp_path):
    shutil.copy(Path(__file__).with_name("practice-format-1.json"), tmp_path / FILE)
    for result in (BestPass(1.0, 2), BestPass(0.5, 0), BestPass(0.4, 0)):
        record_pass(tmp_path, "bad-config", result)
    assert read_progress(tmp_path) == {"store-lost": BestPass(0.97, 1), "bad-config": BestPass(0.5, 0)}


@pytest.mark.parametrize("text", ["{", '{"format": 2, "passed": {}}'])
def test_unreadable_progress_is_never_overwritten(tmp_path, text):
    (tmp_path / FILE).write_text(text)
    with pytest.raises(Misuse, match="move it away"):
        record_pass(tmp_path, "bad-config", BestPass(1.0, 0))
    assert (tmp_path / FILE).read_text() == text
