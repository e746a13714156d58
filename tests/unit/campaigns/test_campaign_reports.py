"""Tests for `drillyard campaign report`."""

import csv
import json
import re
from dataclasses import replace
from xml.etree import ElementTree

import pytest
from made_campaigns import files_of, plan_of, run

from drillyard import load_campaign, read_tape
from drillyard.campaigns.merging import summarise
from drillyard.campaigns.records import TokenUsage
from drillyard.cli import main
from drillyard.drills.grading import Charges, PriceCategory, PricedItem
from drillyard.drills.report_file import write_report
from drillyard.drills.reports.statistics import GroupKey, summarise_grades, wilson
from drillyard.errors import Misuse
from tests.support.schema_check import problems
from tests.support.trial_tapes import tape


@pytest.fixture
def report(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path / "home"))
    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    monkeypatch.chdir(tmp_path)

    def call(*words, code=0):
        assert main.app(["campaign", "report", *map(str, words)], standalone_mode=False) == code
        return capsys.readouterr().out

    return call


def test_json_report_statistics(report, tmp_path):
    def attempt(job):
        usage = (
            TokenUsage(input_tokens=100, output_tokens=7, cost=0.25) if job.operator.label == "new" else TokenUsage()
        )
        return files_of(job, job.operator.label == "new" and (job.drill.name, job.round) != ("d0", 2), usage=usage)

    document = json.loads(report(run(tmp_path / "out", plan_of(drills=4), attempt), "--json"))
    assert problems(document) == []
    new, old = document["campaign"]["operators"]
    assert (new["passed"], new["counted"], new["pass_k"]) == (7, 8, {"1": 0.875, "2": 0.75})
    assert new["scores"]["mitigation"] == {"passed": 7, "graded": 8}
    assert (new["times"]["restored"]["median"], new["times"]["restored"]["never"]) == (5.5, 1)
    assert (new["calls"], new["input_tokens"], new["output_tokens"], new["cost"]) == (4, 800, 56, 2)
    assert (old["times"]["restored"]["median"], old["cost"]) == (None, None)
    named = {"operator": "new", "suite": "basics 1", "drill_hash": "h0", "runtime": "virtual", "isolation": "none"}
    assert named.items() <= document["campaign"]["trials"][0].items()


@pytest.mark.parametrize(
    ("operators", "drills", "trials", "said"),
    [
        (("new", "old"), 6, 1, "new is better than old (p = 0.031). Of 6 pairs"),
        (("new", "old"), 6, 1, "new won 6, old won 0 and 0 tied."),
        (("old", "new"), 6, 1, "old is worse than new"),
        (("new", "old"), 5, 1, "new vs old: too few trials"),
        (("new", "old"), 1, 6, "new is better than old"),
        (("new", "old"), 2, 3, "new is better than old on the drills that ran"),
        (("old", "older"), 9, 2, "old vs older: too few drills"),
        (("old", "older"), 9, 2, "old won 0, older won 0 and 18 tied."),
    ],
)
def test_operator_comparison(operators, drills, trials, said, report, tmp_path):
    assert said in report(run(tmp_path / "out", plan_of(operators, drills, trials)))


def test_wins_on_one_drill_give_no_overall_verdict(report, tmp_path):
    def attempt(job):
        return files_of(job, job.operator.label == "new" or job.drill.name != "d0")

    said = (
        "too few drills to tell which is better (p = 1). Of 80 pairs of trials with the same drill and seed, "
        "new won 10, old won 0 and 70 tied. new is ahead. "
        "A verdict needs at least 6 drills on which their results differ, so add drills, not trials. "
        "However, new is significantly better on d0."
    )
    assert said in report(run(tmp_path / "out", plan_of(drills=8, trials=10), attempt))


@pytest.mark.parametrize(
    ("winners", "trials", "is_combined", "needs_drills", "advice"),
    [
        ("n-----", 1, False, True, "at least 6 drills on which their results differ, so add drills, not trials."),
        (
            "nnnnnooo",
            4,
            False,
            True,
            "between the drills outweighs any lead, so add drills, not trials.",
        ),
        (
            "nnnnoooo",
            4,
            False,
            True,
            "between the drills outweighs any lead, so add drills, not trials.",
        ),
        ("nnnnnnoo", 1, False, False, "more trials per operator, preferably of new drills."),
        ("n-----", 1, True, False, "more trials per operator, preferably of new drills."),
        ("nnnnnnnn", 1, False, False, "new won 8, old won 0 and 0 tied."),
    ],
)
def test_the_advice_is_more_drills_if_repeats_cannot_help(
    winners, trials, is_combined, needs_drills, advice, report, tmp_path
):
    def attempt(job):
        has_passed = winners[int(job.drill.name[1:])] in ("-", job.operator.label[0])
        return files_of(job, has_passed, is_combined=is_combined)

    out = run(tmp_path / "out", plan_of(drills=len(winners), trials=trials), attempt)
    assert re.search(r"^Pass rate: .*", report(out), re.MULTILINE)[0].endswith(advice)
    [found] = json.loads(report(out, "--json"))["campaign"]["comparisons"]
    assert (found["needs_drills"], found["more_trials"] is None) == (needs_drills, needs_drills)


def test_inconclusive_report_names_the_winners_and_counts_rare_milestones(report, tmp_path):
    def attempt(job):
        has_passed = job.operator.label == "v2" or job.drill.name == "d0"
        return files_of(job, has_passed, diagnosed=13 if has_passed else None)

    out = report(run(tmp_path / "out", plan_of(("v1", "v2")), attempt))
    assert "v1 won 0, v2 won 4 and 2 tied. v2 is ahead. A verdict that applies to other drills needs at least 6" in out
    assert "If the lead holds, a verdict on only these drills needs about 3 more trials" in out
    assert re.search(r"^median time to diagnose +in only 2 of 6 trials +3\.0 s$", out, re.MULTILINE)
    assert "never" not in out


def test_trials_of_combined_drills_count_as_independent(tmp_path):
    run(tmp_path, plan_of(["new"], 2, 15), lambda job: files_of(job, True, is_combined=True))
    assert summarise([tmp_path]).operators["new"].confidence_interval == pytest.approx(wilson(30, 30))


def test_operator_crashes_are_reported_separately(report, tmp_path):
    run(tmp_path / "out", plan_of(["new"], 1, 2), lambda job: files_of(job, False, error="python3: exit code 1"))
    out = report("out", "--junit", "a.xml", "--html", "a.html")
    assert "new crashed in 2 of 2 trials. First error: python3: exit code 1; see out/trials/" in out
    assert "exit code 1" in ElementTree.parse("a.xml").find(".//failure").get("message")
    assert (tmp_path / "a.html").read_text().count("exit code 1") == 3


def old_is_slow(job):
    return files_of(job, True, excess_s=20 * (job.operator.label == "old"))


def test_priced_charges_are_in_every_format_and_move_no_csv_column(report, tmp_path):
    priced = Charges(0.0, 0.0, 0.0, (PricedItem(PriceCategory.RISKY, 12.5, "It was risky."),))
    run(tmp_path / "out", plan_of(("old",), drills=1), lambda job: files_of(job, True, charges=priced))
    assert re.search(r"^charges for actions per pass +12.5 s$", report("out", "--csv", "a.csv"), re.MULTILINE)
    row = next(csv.DictReader((tmp_path / "a.csv").read_text().splitlines()))
    assert (list(row)[-4:-2], row["priced_s"]) == (["is_unavailable", "priced_s"], "12.5")
    assert json.loads(report("out", "--json"))["campaign"]["operators"][0]["mean_charges"]["priced_s"] == 12.5


def test_scores_and_charges_are_in_every_format(report, tmp_path):
    run(tmp_path / "out", plan_of(("old", "new"), drills=8), old_is_slow)
    out = report("out", "--csv", "a.csv", "--junit", "a.xml", "--html", "a.html")
    assert re.search(r"^mean score +0.750 +1.000$", out, re.MULTILINE)
    for text in (out, (tmp_path / "a.html").read_text()):
        assert "Score: new is better than old on the drills that ran, by 0.250" in text
        assert "22.0 s" in text
    expected = {"score": "0.75", "requests_s": "22.0", "goal_s": "1.0", "cost_s": "23.0", "excess_s": "20.0"}.items()
    assert expected <= next(csv.DictReader((tmp_path / "a.csv").read_text().splitlines())).items()
    assert expected <= {
        (one.get("name"), one.get("value")) for one in ElementTree.parse("a.xml").find(".//testcase/properties")
    }
    found = json.loads(report("out", "--json"))["campaign"]
    assert [one["mean_score"] for one in found["operators"]] == [0.75, 1]
    assert [(one["verdict"], one["score"]["verdict"]) for one in found["comparisons"]] == [("too few trials", "worse")]


def test_an_inconclusive_score_says_who_is_ahead(report, tmp_path):
    out = report(run(tmp_path / "out", plan_of(("old", "new")), old_is_slow))
    assert re.search(r"new is ahead of old by 0.250 .* add drills, .* only these drills needs about \d+ more", out)
    assert "a and b are level" in report(run(tmp_path / "level", plan_of("ab"), old_is_slow))


def test_one_win_each_does_not_discourage_more_trials(report, tmp_path):
    def take_turns(job):
        return files_of(job, job.operator.label == "ab"[job.round % 2])

    out = report(run(tmp_path / "out", plan_of("ab", drills=1, trials=2), take_turns))
    assert "a and b are level so far (95 % interval -1.000 to +1.000).\n" in out


def test_suite_versions_are_marked_for_people_and_unchanged_for_programs(report, tmp_path):
    run(tmp_path / "out", plan_of(), lambda job: files_of(job, True, suite=f"{job.drill.name} 12"))
    assert "\nSuites: d0 v12, d1 v12, d2 v12\n" in report("out", "--junit", "a.xml")
    assert ElementTree.parse("a.xml").find(".//property[@name='suite']").get("value") == "d0 12, d1 12, d2 12"


def test_drill_report_sends_a_campaign_folder_to_campaign_report(tmp_path):
    with pytest.raises(Misuse, match="holds the results of a campaign") as raised:
        write_report([run(tmp_path, plan_of())])
    assert f"`drillyard campaign report {tmp_path}`" in str(raised.value)


def test_loading_no_folders_is_an_error():
    with pytest.raises(Misuse, match="is empty"):
        load_campaign([])


def test_results_without_scores_get_them_from_their_tapes(report, tmp_path):
    [path] = run(tmp_path / "out", plan_of(["new"], 1, 1)).rglob("result.json")
    result = json.loads(path.read_text())
    del result["grade"]["score"], result["grade"]["charges"]
    path.write_text(json.dumps(result))
    assert "No score for 1 trial whose tape cannot be graded" in report("out")
    path.with_name("tape.jsonl").write_text("".join(event.line() + "\n" for event in tape()))
    found = load_campaign("out").operators["new"]
    assert 0 < found.mean_score == read_tape(found.trials[0].tape).grade.score < 1


@pytest.mark.parametrize("suite", ["oncall 5", "oncall-hard 4"])
def test_campaigns_and_drill_runs_report_the_same_intervals(suite, report, tmp_path):
    def attempt(job):
        return files_of(job, job.drill.name != "d0", excess_s=job.round, is_combined="hard" in suite)

    found = load_campaign(run(tmp_path / "out", plan_of(["new"], 8, 5), attempt)).operators["new"]
    total = summarise_grades(
        [
            (
                GroupKey.from_header(replace(tape()[0], drill=one.key.drill, seed=one.result.seed, suite=suite)),
                one.result.grade,
            )
            for one in reversed(found.trials)
        ]
    )
    assert (total.interval, total.score_interval) == (found.confidence_interval, found.score_interval)
    assert total.interval == pytest.approx(wilson(35, 40) if "hard" in suite else wilson(7, 8))


def test_fail_under(report, tmp_path):
    out = run(tmp_path / "out", plan_of(drills=5), lambda job: files_of(job, job.drill.name + str(job.round) != "d01"))
    for rate in ("90%", "0.9", "90", "0"):
        assert "FAILED" not in report(out, "--fail-under", rate)
    assert "the pass rate of new is below 90.5 %" in report(out, "--fail-under", "90.5%", code=8)
    run(tmp_path / "two", plan_of())
    report("two", "--fail-under", "1%", code=8)
    report("two", "--fail-under", "100%", "--operator", "new")
    report("two", "--operator", "newer", code=2)


def test_fail_under_rejects_incomplete_campaign(report, tmp_path):
    run(tmp_path / "half", plan_of(["new"]), shard=(1, 2))
    assert "No result yet for 3 of 6 trials" in report("half", "--fail-under", "50%", code=4)
    run(tmp_path / "void", plan_of(["new"]), lambda job: files_of(job, None))
    assert "2 void trials: new on d0: no symptom" in report("void", "--fail-under", "50%", code=4)


def test_junit_has_a_case_for_each_trial(report, tmp_path):
    results = {"d0": True, "d1": False, "d2": None}
    run(tmp_path / "out", plan_of(["new"], 4, 2), lambda job: files_of(job, results.get(job.drill.name, True)), (1, 1))
    next(path for path in (tmp_path / "out/trials").glob("*-1") if '"d3"' in (path / "result.json").read_text()).rename(
        tmp_path / "gone"
    )
    report("out", "--junit", "junit.xml")
    [suite] = ElementTree.parse("junit.xml").getroot()
    assert suite.attrib == {"name": "new", "tests": "8", "failures": "2", "errors": "3"}
    assert [len(suite.findall(f"testcase{kind}")) for kind in ("", "/failure", "/error")] == [8, 2, 3]


def test_html_report_opens_with_a_ranking_and_links_to_every_trial(report, tmp_path):
    run(tmp_path / "o ut#", plan_of())
    report("o ut#", "--html", "pages/report.html")
    page = (tmp_path / "pages/report.html").read_text()
    assert re.findall(r"<th>(\d\. \w+)", page.partition("</table>")[0]) == ["1. new", "2. old"]
    links = {one.replace("%20", " ").replace("%23", "#") for one in re.findall(r'href="([^#"]+)"', page)}
    assert [(tmp_path / "pages" / one).is_file() for one in links] == [True] * 12


@pytest.mark.parametrize(
    "text", ["=1+1", " @SUM(A1)", "-2+3", "<script>x</script>", '"a",\r\nb', "\x1b[2J\x07\x00\u202e", "../../[red]ü"]
)
def test_user_text_is_escaped_in_all_formats(text, report, tmp_path):
    run(tmp_path / "out", plan_of([text], 1, 1), lambda job: files_of(job, False, text))
    out = report("out", "--csv", "a.csv", "--junit", "a.xml", "--html", "a.html")
    assert out.replace("\n", "").isprintable()
    [row] = csv.DictReader((tmp_path / "a.csv").read_text().splitlines())
    for cell in (row["operator"], row["reasons"]):
        assert not cell.lstrip().startswith(("=", "+", "-", "@"))
        assert cell.removeprefix("'") == text or not text.isprintable()
    assert ElementTree.parse("a.xml").find("testsuite").get("name") == row["operator"].removeprefix("'")
    assert "<script>x" not in (tmp_path / "a.html").read_text()
    assert list(summarise([tmp_path / "out"]).operators) == [text]


@pytest.mark.parametrize(
    ("second", "cell"),
    [
        (TokenUsage(input_tokens=100), "200"),
        (TokenUsage(input_tokens=100, is_incomplete=True), "at least 200"),
        (TokenUsage(), "at least 100"),
    ],
)
def test_incomplete_usage_is_marked_in_every_format(report, tmp_path, second, cell):
    def attempt(job):
        return files_of(job, True, usage=TokenUsage(input_tokens=100) if job.round == 1 else second)

    run(tmp_path / "out", plan_of(("new",), drills=1), attempt)
    assert re.search(f"^input tokens +{cell}$", report("out", "--csv", "a.csv"), re.MULTILINE)
    rows = csv.DictReader((tmp_path / "a.csv").read_text().splitlines())
    assert [row["is_usage_incomplete"].lower() == "true" for row in rows] == [False, second.is_incomplete]
    document = json.loads(report("out", "--json"))
    assert problems(document) == []
    assert document["campaign"]["operators"][0]["is_usage_incomplete"] is (cell != "200")
