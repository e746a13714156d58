"""Tests that a drill file's errors are reported together, once each, and on the right line."""

import re

import pytest

from drillyard.drills import catalogue
from drillyard.drills.spec.drill import BadDrill
from drillyard.inputs.limits import MAX_LOCATED_PROBLEMS

TEMPLATE = catalogue.TEMPLATE.read_text()
# A comment gives part of the error that is expected on its line.
FORMAT_2 = """format = 2
titel = "t"  # there is no field titel; did you mean title?
closing = ["repared"]  # did you mean repaired?
allowance_s = "little"  # is not a duration
[causes]
rack-power-lost = "A rack has lost power."
killed = "Mine."  # is built in
Bad_Name = "Mine."  # is not a valid cause name
silent = " "  # needs a description
[targets]
gone = "any tikv"
broken = "some tikv"  # must be a member or a role
[setup]
regions = "many"  # must be a whole number
leader = "pd0"  # pd0 is not a tikv member
[load]
workload = "z"  # unknown workload
[[phases]]
after_s = [1, 2, 3]  # must have at most 2 items
faults = [
    { kind = "kil", target = "{gone}", noise = true },  # did you mean kill?
    { kind = "kill", target = "tikv9", noise = true, chance = 0 },  # unknown member 'tikv9'
    { kind = "kill", target = "{broken}", noise = true, evry_s = 3 },  # did you mean every_s?
    { kind = "kill", target = "{gone}", noise = true, victim = true },  # only a fault of the kind `job`
    { kind = "kill", target = "{gone}", truth = { causes = ["rack-power"] } },  # did you mean rack-power-lost?
    { kind = "kill", target = "{gone}", truth = { causes = ["zzz"] } },  # see `drillyard drill causes`
]
[page]
key = "down/{gon}"  # did you mean gone?
text = "{broken} is down"
clears_when = { "membr.{gone}" = "running" }  # did you mean member?
[[notices]]  # notices[0].text is missing
requires = { redy = "yes" }  # did you mean ready?
protects = ["confg.*"]  # did you mean config?
allows = ["stop"]  # needs a subject
[[solutions]]
name = "{not a target}"
steps = [
    { action = "strat", member = "{gone}" },  # did you mean start?
    { action = "start", membr = "{gone}" },  # did you mean member?
    { action = "start", member = "tikv7" },  # unknown member 'tikv7'
    { action = "start" },  # requires the argument 'member'
    { action = "regions", limit = "all" },  # limit must be a whole number
    { acton = "start", member = "{gone}" },  # did you mean action?
    { action = 3 },  # must be a string
    "start",  # must be a table
]
"""
REQUEST = """format = 2
title = "t"
closing = ["repaired"]
request = "Remove two stores."
solutions = [{ name = "s", steps = [{ action = "scale", tikv = 4 }, { action = "start", member = "tikv3" }] }]
[change]  # neither otherwise
kind = "remove-stores"
value = 1
members = [
    "tikv8",  # unknown member 'tikv8'
    "pd0",  # is not a tikv member
]
"""
FORMAT_1 = """title = 3  # title must be a string
[truth]
causes = ["kiled"]  # did you mean killed?
members = ["any 5 tikv"]  # not enough members
[[faults]]
at_s = "soon"  # is not a duration
kind = "kill"
target = "tikv9"  # unknown member
[[solution]]
action = "zzz"  # see `drillyard act`
[limits]  # limits.stays_s is missing
diagnose_s = inf
restore_s = 30
"""
COMBINATION = """format = 2
title = "t"
combines = "oncal"  # did you mean oncall?
hides = "yes"  # must be true or false
[[changes]]
steps = [
    { wait_s = 3 },  # needs an `action`
    { action = "post-notice", txt = "Hello." },  # did you mean text?
]
"""


def problem_in(text):
    with pytest.raises(BadDrill) as caught:
        catalogue.parse("mine", text, 1)
    return caught.value.problem


@pytest.mark.parametrize("text", [FORMAT_2, REQUEST, FORMAT_1, COMBINATION], ids=["2", "request", "1", "combination"])
def test_all_errors_are_listed_with_their_lines(text):
    expected = {at: line.partition("# ")[2] for at, line in enumerate(text.splitlines(), 1) if "# " in line}
    found = re.findall(r"\n  line (\d+): (.*)", problem_in(text))
    assert [int(at) for at, _ in found] == list(expected)
    assert [error for at, error in found if expected[int(at)] not in error or len(error) > 160] == []


@pytest.mark.parametrize("table", ["targets", "page", "setup", "[solutions]"])
def test_a_misspelt_table_is_one_error(table):
    problem = problem_in(TEMPLATE.replace(f"\n[{table}]", f"\n[{table[:2]}x{table[2:]}]"))
    assert re.fullmatch(r"drill mine: line \d+: there is no field .*", problem)


def test_a_file_can_use_its_own_cause():
    text = TEMPLATE.replace('"killed"', '"power-lost"') + '[causes]\npower-lost = "A host has lost power."'
    assert catalogue.parse("mine", text, 1).truth.causes == ("power-lost",)


def test_the_list_is_bounded():
    heading, *errors = problem_in(TEMPLATE + "".join(f"x{number} = 1\n" for number in range(5000))).splitlines()
    assert (heading, len(errors)) == (f"drill mine: more than {MAX_LOCATED_PROBLEMS} errors", MAX_LOCATED_PROBLEMS)
