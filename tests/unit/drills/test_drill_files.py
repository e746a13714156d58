"""Tests for drill files in both formats: seeding, suites and validation."""

import json
import re
import tomllib
from collections import Counter, defaultdict
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest
from msgspec import Struct

from drillyard.drills import catalogue
from drillyard.drills.check import build_check_cases, build_look_alike_cases
from drillyard.drills.spec import fields
from drillyard.drills.spec.drill import BadDrill
from drillyard.drills.spec.look_alikes import retarget_script
from drillyard.drills.trial.options import EXTERNAL_TIME_LIMIT_S, TrialOptions, apply_trial_options, build_session_terms
from drillyard.load.split_keys import split_keys
from drillyard.model.drill_expectations import AllowedChanges
from drillyard.model.tape import ConsentEvent
from drillyard.operators.registry import Operator

TEMPLATE = catalogue.TEMPLATE.read_text()
ONCALL = catalogue.names("oncall")
VERSIONS = [("basics", 6, "615a7b6b"), ("oncall", 10, "5eaba122"), ("oncall-hard", 8, "b26b707f")]
NOT_PLAYED = ("title", "source", "evidence", "repair", "solutions", "traps")
OUTSIDE, BUILT_IN = Operator("a model", None), Operator("rules", None, is_built_in=True)


def test_basics_keep_their_targets_and_times():
    """The expected values are those of release ba2a10a."""
    assert [catalogue.load("store-lost", seed).truth.members for seed in (1, 4, 11)] == [("tikv0",)] * 2 + [("tikv1",)]
    assert {phase.after_s for name in catalogue.names("basics") for phase in catalogue.load(name, 5).phases} == {10}
    drill = catalogue.load("regions-lost", 3)
    assert drill.truth.members == tuple(fault.target for fault in drill.faults)


@pytest.mark.parametrize("name", ONCALL)
def test_oncall_drill_varies_with_seed_and_is_reproducible(name):
    drills = [catalogue.load(name, seed) for seed in range(12)]
    assert drills[3] == catalogue.load(name, 3)
    assert len({drill.phases[0].after_s for drill in drills}) > 5
    assert len({drill.expected.repair + drill.expected.evidence + drill.page.text for drill in drills}) > 1 or any(
        drills[0].faults != drill.faults for drill in drills
    )
    assert all(drill.setup.regions >= 16 and drill.traps and drill.source for drill in drills)
    assert len(split_keys(drills[0].load, drills[0].setup.regions)) == drills[0].setup.regions - 1


def test_alerts_in_a_group_are_identical_and_hide_the_cause():
    texts = defaultdict(set)
    for drill in (catalogue.load(name, 1) for name in ONCALL):
        texts[drill.page.key].add(drill.page.text)
        assert not any(word in drill.page.text for word in (*drill.truth.causes, drill.name))
    del texts["request"]
    assert min(len(names) for names in catalogue.group_by_alert("oncall").values()) > 2
    assert {len(group) for group in texts.values()} == {1}


def test_no_fixed_diagnosis_without_an_action_passes_more_than_three_drills():
    """`drill check` verifies that doing nothing fails all other drills, regardless of the diagnosis."""
    drills = (catalogue.load(name, 1) for name in ONCALL)
    idle = [one for one in drills if any(not script.steps for script in one.solutions)]
    passed = Counter(cause for drill in idle for cause in set(drill.truth.causes))
    assert len(ONCALL) == 50
    assert 0 < max(passed.values()) <= 3


def test_the_task_is_the_same_for_all_drills_of_oncall():
    drills = (apply_trial_options(catalogue.load(name, 1), OUTSIDE, TrialOptions()) for name in ONCALL)
    [task] = {build_session_terms(drill, Path()).task for drill in drills}
    assert "20 minutes" in task
    assert "500 calls" in task


def test_time_limit_precedence(tmp_path):
    (tmp_path / "mine.toml").write_text(catalogue.read_source("store-lost"))

    def time_s(name, operator, **options):
        return apply_trial_options(catalogue.load(name, 1), operator, TrialOptions(**options)).limits.restore_s

    assert (time_s("store-lost", OUTSIDE), time_s("store-lost", BUILT_IN)) == (EXTERNAL_TIME_LIMIT_S, 90)
    assert (time_s(str(tmp_path / "mine.toml"), OUTSIDE), time_s("store-lost", OUTSIDE, time_s=45)) == (90, 45)


def test_owner_consent_and_host_limit():
    drill = catalogue.load("replace-store", 1)
    drill = replace(
        drill, expected=replace(drill.expected, allowed=AllowedChanges(("stop pd0",), (), (), ("remove tikv1",)))
    )
    terms = build_session_terms(drill, Path())
    answers = [terms.person(ConsentEvent(name="remove-store", arguments={"member": one})) for one in ("tikv1", "tikv2")]
    assert [answer.granted for answer in answers] == [("remove tikv1",), ()]
    assert [terms.refusal("scale", {"tikv": count}) for count in (4, "5")] == [
        "",
        "not enough hosts: the maximum number of TiKV stores is 4",
    ]


def test_roles():
    for seed in range(20):
        drill = catalogue.load("cut-from-pd", seed)
        cut = drill.faults[0]
        assert cut.options["peer"] == drill.setup.pd_leader != drill.solutions[0].steps[0].arguments["member"]
        assert all(step.arguments.get("member") != cut.target for step in drill.setup.steps)
    old = (
        catalogue.read_source("pd-frozen")
        .replace('"pause"', '"cut"\npeer = "any tikv"')
        .replace("any pd", "the PD leader")
    )
    drill = catalogue.parse("mine", old, 1)
    assert (drill.faults[0].target, drill.faults[0].options["peer"][:4]) == (drill.setup.pd_leader, "tikv")


@pytest.mark.parametrize(
    ("name", "baselines"),
    [
        ("store-lost", ["none"]),
        ("slow-store", ["none", "random", "blind", "restart everything"]),
        ("pd-blip", ["random", "blind", "restart everything"]),
    ],
)
def test_which_baselines_must_fail(name, baselines):
    assert [proof.name for proof in build_check_cases(name, 1) if proof.kind == "baseline"] == baselines


@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        ("title = ", "", " is not TOML: Expected"),
        ("title", "titel", "there is no field titel; did you mean title"),
        ('["killed"]', '"killed"', "truth.causes must be a list"),
        ('["killed"]', '["kiled"]', "unknown cause 'kiled'; did you mean killed"),
        ('members = ["any tikv"]', 'members = ["tikv9"]', "unknown member 'tikv9'; did you mean tikv0"),
        ('target = "any tikv"', 'target = "tikv9"', "unknown member 'tikv9'"),
        ("any tikv", "any 5 tikv", "not enough members for 'any 5 tikv'; available: tikv0, tikv1, tikv2"),
        ('"start"', '"strat"', "unknown action 'strat'; did you mean start"),
        ("any tikv", "any 0 tikv", "'any 0 tikv' selects no members"),
        ("at_s = 10", "at_s = true", r"faults\[0\].at_s must be a number or a string"),
        ("at_s = 10", 'at_s = "soon"', r"faults\[0\].at_s: 'soon' is not a duration"),
        ("stays_s", "# stays_s", "limits.stays_s is missing"),
        ("[limits]", "[cluster]\ntikv = 100_000_000_000\n[limits]", "tikv: cannot have 100000000000 TiKV members"),
        ("[limits]", '[load]\nworkload = "z"\n[limits]', "workload: unknown workload 'z'"),
        ("[limits]", "[cluster]\ntikvs = 5\n[limits]", "there is no field cluster.tikvs; did you mean tikv"),
        ("[limits]", '[cluster]\nleader = "tikv7"\n[limits]', "unknown member 'tikv7'"),
    ],
)
def test_a_bad_drill_of_format_1_is_refused(before, after, message):
    text = catalogue.read_source("store-lost")
    assert before in text
    with pytest.raises(BadDrill, match=rf"(?s)drill mine(: .*line \d+: )?{message}"):
        catalogue.parse("mine", text.replace(before, after), 1)


@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        ("format = 2", "format = 3", r"unsupported format 3 \(this version reads formats 1 and 2"),
        ('["repaired"]', '["fixed"]', r"closing\[0\] cannot be 'fixed'; choose from: repaired"),
        ('"any tikv"', '"some tikv"', "targets.gone is 'some tikv', but must be a member or a role"),
        ('"another tikv"', '"another 3 tikv"', "not enough members for 'another 3 tikv'"),
        ('target = "{gone}"', 'target = "{lost}"', "unknown target 'lost'; choose from: gone, other"),
        ('target = "{gone}"', 'target = "any tikv"', "unknown member 'any tikv'"),
        ("regions = 16", "regions = 100_000", "setup.regions must be a whole number <= 1000"),
        ("[6, 10]", "[6, 8, 10]", "after_s"),
        ("[6, 10]", '[6, "late"]', "'late' is not a duration"),
        ('"kill"', '"kil"', "unknown fault kind 'kil'"),
        ('kind = "kill"', 'kind = "kill", every = 3', "kill has no option 'every'"),
        ('kind = "kill"', 'kind = "kill", every_s = [1]', "every_s must be one value, or a range of two numbers"),
        (', truth = { causes = ["killed"] }', "", "the fault 'kill' needs exactly one of `truth` and `noise = true`"),
        ('action = "start", member', 'action = "start", store', "start has no parameter 'store'"),
        ('action = "start"', 'wait_s = 3, action = "start"', "a step needs exactly one of"),
        ("when = {}", 'when = { "stor.x" = 1 }', "unknown state key prefix 'stor'"),
        ("[goal]", '[allowed]\nchanges = ["reboot pd0"]\n[goal]', "unknown change 'reboot'; choose from: stop"),
        ("[goal]", '[allowed]\nchanges = ["stop"]\n[goal]', "the change 'stop' needs a subject"),
        ("closing =", 'request = "Do it."\nclosing =', r"a drill needs exactly one of \[page\] and `request`"),
    ],
)
def test_a_bad_drill_of_format_2_is_refused(before, after, message):
    assert before in TEMPLATE
    with pytest.raises(BadDrill, match=rf"(?s)drill mine: .*line \d+: .*{message}"):
        catalogue.parse("mine", TEMPLATE.replace(before, after), 1)


def test_unknown_drills_and_suites():
    with pytest.raises(BadDrill, match="unknown drill 'unheard-of'"):
        catalogue.load("unheard-of", 1)
    with pytest.raises(BadDrill, match=r"unheard-of\.toml cannot be read: No such file"):
        catalogue.load("unheard-of.toml", 1)
    with pytest.raises(BadDrill, match="unknown suite 'hard'"):
        catalogue.names("hard")


def test_the_docs_have_every_field():
    page = (Path(__file__).parents[3] / "docs" / "reference/drill-files.md").read_text()
    tables = [one for one in vars(fields).values() if isinstance(one, type) and issubclass(one, Struct)]
    names = {name for table in tables for name in table.__struct_fields__}
    assert names - set(re.findall(r"`\[*(\w+)\]*`", page)) == set()


def test_solution_is_retargeted_for_look_alike_drill():
    own, other = catalogue.load("host-dead", 1), catalogue.load("cut-from-pd", 2)
    script = retarget_script(other, own.solutions[0], own)
    assert own.truth.members != other.truth.members
    assert [step.arguments for step in script.steps] == [{"member": other.truth.members[0]}, {}]
    assert {proof.drill for proof in build_look_alike_cases("host-dead", 1)} == {
        "cut-from-pd",
        "frozen-volume",
        "host-in-repair",
        "stale-alert",
    }


def test_a_table_in_a_step_becomes_json_with_its_targets():
    drill = catalogue.load("one-can-return", 1)
    (step,) = drill.traps[0].steps
    assert json.loads(step.arguments["body"]) == {"stores": [f"<{name}>" for name in drill.targets[:2]]}


@pytest.mark.parametrize(("suite", "version", "digest"), VERSIONS)
def test_suite_digest_matches_its_version(suite, version, digest):
    """Update the digest when a suite changes. If scores are no longer comparable, also raise `catalogue.VERSIONS`."""
    trees = [tomllib.loads(catalogue.read_source(name)) for name in catalogue.names(suite)]
    played = [{key: value for key, value in tree.items() if key not in NOT_PLAYED} for tree in trees]
    assert (catalogue.VERSIONS[suite], sha256(json.dumps(played).encode()).hexdigest()[:8]) == (version, digest)
