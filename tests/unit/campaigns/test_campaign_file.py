"""Tests for parsing and validating campaign files."""

import pytest

from drillyard.campaigns import plan
from drillyard.campaigns.program_files import check_program_files
from drillyard.campaigns.trial import hash_operator, trial_seed
from drillyard.cli import main
from drillyard.drills import catalogue
from drillyard.errors import Misuse

SMALLEST = 'suite = "basics"\noperators = ["rules", "none"]\ntrials = 3\n'
BASICS = 'suite = "basics"\n'
RULES = 'operators = ["rules"]\n'


def read(tmp_path, text, notify=print):
    (tmp_path / "c.toml").write_text(text)
    return plan.read_campaign_file(tmp_path / "c.toml", notify)


def test_the_smallest_file(tmp_path):
    found = read(tmp_path, SMALLEST)
    assert found.terms.runtime == "virtual"
    assert [one.name for one in found.drills] == list(catalogue.names("basics"))
    assert len({key.id for key in found.trial_keys(1, 1)}) == 48


def test_seeds_match_drill_run(tmp_path):
    found = read(tmp_path, f'suite = "oncall"\ndrills = ["host-dead", "pd-blip"]\nseed = 7\n{RULES}')
    assert [trial_seed(one, 7) for one in found.drills] == [
        catalogue.seed_in_suite(one.name, 7) for one in found.drills
    ]
    assert [key.round for key in found.trial_keys(1, 1)] == [7, 7]


def test_custom_drill_source_is_embedded_in_plan(tmp_path):
    (tmp_path / "mine.toml").write_text(catalogue.read_source("store-lost"))
    [drill] = read(tmp_path, f'drills = ["mine.toml"]\n{RULES}').drills
    assert (drill.name, drill.suite, drill.text) == ("mine", "", catalogue.read_source("store-lost"))


def test_operator_hash_covers_script_and_label_is_redacted(tmp_path, monkeypatch):
    text = f'{BASICS}operators = ["exec:env API_KEY=hunter2hunter2 python3 agent.py --log log.txt"]'
    found = []
    for script, log in (("one", "a"), ("one", "b"), ("two", "b")):
        (tmp_path / "agent.py").write_text(script)
        (tmp_path / "log.txt").write_text(log)
        found += read(tmp_path, text).operators
    assert hash_operator(found[0]) == hash_operator(found[1]) != hash_operator(found[2])
    assert "hunter2" not in found[0].label
    with pytest.raises(Misuse, match=r"agent\.py is missing on the machine"):
        check_program_files(found[2])
    monkeypatch.chdir(tmp_path)
    check_program_files(found[2])
    with pytest.raises(Misuse, match="has changed since the campaign started"):
        check_program_files(found[0])


def test_combined_drills_are_flagged(tmp_path):
    found = read(tmp_path, f'drills = ["two-at-once", "store-lost"]\n{RULES}')
    assert [one.is_combined for one in found.drills] == [True, False]


@pytest.mark.parametrize("shards", [2, 5, 100])
def test_shards_have_each_trial_once_and_keep_pairs_together(tmp_path, shards):
    found = read(tmp_path, SMALLEST)
    parts = [list(found.trial_keys(shard, shards)) for shard in range(1, shards + 1)]
    assert sorted(key.id for part in parts for key in part) == sorted(key.id for key in found.trial_keys(1, 1))
    assert all(len(part) == 2 * len({(key.drill, key.round) for key in part}) for part in parts)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (BASICS, "operators"),
        (RULES, "neither `suite` nor `drills`"),
        (f'suite = "basic"\n{RULES}', "basics"),
        (f"{BASICS}{RULES}trails = 3", "trails"),
        (f"{BASICS}{RULES}trials = 0", "trials"),
        (f"{BASICS}{RULES}trials = 20000", "160,000 trials exceed the limit of 100,000"),
        (f'{BASICS}{RULES}runtime = "vitual"', "virtual"),
        (f'{BASICS}{RULES}grade = "kind"', "outcome"),
        (f'{BASICS}{RULES}time_limit = "soon"', "time_limit"),
        (f'{BASICS}{RULES}drills = ["store-lost", "store-lots"]', "store-lots"),
        (f'{BASICS}{RULES}drills = ["host-dead"]', "not in the suite basics"),
        (f'{RULES}drills = ["store-lost", "store-lost"]', "2 times"),
        (f'{RULES}drills = ["absent.toml"]', "absent.toml"),
        (f'{BASICS}{RULES}tikv_binary = "absent"\npd_binary = "absent"', "is not an executable file"),
        (f'{BASICS}operators = ["rules", "rules"]', "label"),
        (f'{BASICS}operators = ["rules", "rule"]', "rule"),
        (f'{BASICS}operators = ["rules", "human"]', "is interactive"),
        (f'{BASICS}operators = ["rules", "exec:./absent"]', "absent"),
        (f'{BASICS}operators = ["rules", "exec:sh \'x"]', "quot"),
        (f'{BASICS}operators = [{{ run = "exec:true", sandbox = true }}]', 'set runtime = "local"'),
        (f'{BASICS}operators = ["exec:python3 agnet.py"]', "agnet.py does not exist"),
    ],
)
def test_a_bad_file_is_refused_before_anything_starts(text, words, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path / "home"))
    (tmp_path / "c.toml").write_text(text)
    assert main.app(["campaign", "run", f"{tmp_path}/c.toml", "-o", f"{tmp_path}/out"], standalone_mode=False) == 2
    assert words in capsys.readouterr().err
    assert not (tmp_path / "out").exists()
