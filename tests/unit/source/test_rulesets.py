"""Every ruleset implements the whole contract, and no other code works out which kind of trial it has.

The import contracts keep shared code out of the rulesets. This test closes the other route, which is to look at the
fields by which the registry recognises a ruleset.
"""

import ast
import re
from pathlib import Path

import pytest

from drillyard.drills import catalogue
from drillyard.drills.rulesets.contract.grading import Grader
from drillyard.drills.rulesets.contract.reports import Reporter
from drillyard.drills.rulesets.contract.sources import FileFormat, GeneratedSuite
from drillyard.drills.rulesets.contract.tapes import TapeReader
from drillyard.drills.rulesets.contract.trials import TrialRules
from drillyard.drills.rulesets.registry import RULESETS, entry_for
from drillyard.operators.registry import OPERATOR_DESCRIPTIONS
from drillyard.operators.session import SessionTerms
from drillyard.operators.toolset import COMMON_ROUTES

SOURCE = Path(__file__).parents[3] / "src" / "drillyard"
RULESETS_DIR = SOURCE / "drills" / "rulesets"
TELLING_FIELD = re.compile(
    r"(\.is_shift|(criteria|expected|grade|found)\.events|\.closings|(criteria|expected)\.hold_s|\.expected is .*None)$"
)
OTHER_USES = {
    "drills/grading/diagnosis.py",  # compares the operator's resolution with the accepted ones
    "drills/grading/mitigation.py",  # asks whether a repair is among the accepted resolutions
    "drills/replay.py",  # refuses a tape that stores no grading criteria
    "drills/scripted.py",  # submits the first accepted resolution
    "drills/spec/drill.py",  # collects the state keys of all criteria
    "practice/hints.py",  # names the first accepted resolution
}
SAMPLE_DRILLS = {"episode": "episode-1", "shift": "shift-1", "incident": "host-dead", "format_1": "store-lost"}


def test_every_package_is_registered():
    packages = {path.parent.name for path in RULESETS_DIR.glob("*/__init__.py")} - {"contract"}
    assert packages == {entry.name for entry in RULESETS} == SAMPLE_DRILLS.keys()


@pytest.mark.parametrize("entry", RULESETS, ids=lambda entry: entry.name)
def test_a_ruleset_implements_the_contract(entry):
    drill, rules = catalogue.load(SAMPLE_DRILLS[entry.name], 1), entry.module("trials").TRIAL_RULES
    assert entry_for(drill.expected) is entry
    assert {isinstance(one, FileFormat | GeneratedSuite) for one in entry.module("sources").SOURCES} == {True}
    assert isinstance(entry.module("tapes").TAPE_READER, TapeReader)
    assert isinstance(entry.module("grading").GRADER, Grader)
    assert isinstance(entry.module("reports").REPORTER, Reporter)
    assert isinstance(rules, TrialRules)

    assert rules.toolset.routes.keys() >= COMMON_ROUTES.keys()
    assert {tool.name for tool in rules.toolset.list_tools(rules.causes(drill))} >= {"task", "diagnose", "done"}
    terms = rules.complete_terms(drill, SessionTerms(), is_person=False)
    assert terms.task
    assert "--name a-cluster" in terms.person_instructions.format(name="a-cluster", causes="")
    assert terms.built_in_operators.keys() == OPERATOR_DESCRIPTIONS.keys() - {"none", "human", "exec:COMMAND", "mcp"}


def reads_a_telling_field(source):
    nodes = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Attribute | ast.Compare))
    return any(TELLING_FIELD.search(ast.unparse(node)) for node in nodes)


def test_shared_code_never_asks_which_kind_of_trial_it_has():
    shared = (path for path in SOURCE.rglob("*.py") if {RULESETS_DIR, SOURCE / "emulator"}.isdisjoint(path.parents))
    found = {path.relative_to(SOURCE).as_posix() for path in shared if reads_a_telling_field(path.read_text())}
    assert found == OTHER_USES, "add a method to the contract instead"


@pytest.mark.parametrize(
    "source",
    [
        "if session.terms.is_shift: pass",
        "if events := history.criteria.events: pass",
        "label = 'shift' if trial.grade.events else 'drill'",
        "is_old = not drill.expected.closings",
        "is_shift = len(drill.expected.events) > 0",
        "if header.expected is None: pass",
    ],
)
def test_such_a_question_is_detected(source):
    assert reads_a_telling_field(source)
