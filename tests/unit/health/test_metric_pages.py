from drillyard.health.metric_scrapes import build_time_series, compare_members, metric_values


def histogram(total, count):
    return f't_seconds_bucket{{le="1"}} {count}\nt_seconds_sum {total}\nt_seconds_count {count}\n'


def test_metric_values_match_exact_name():
    assert metric_values('# HELP a x\na{b="c d"} 1\na 2e3\nab 3\na NaN\na x', "a") == [1, 2000]


def test_a_member_that_was_down_has_a_gap():
    assert build_time_series(["up 1\nother 2", "", "up 3"], "up") == {"up": [1, None, 3]}


def test_histogram_gives_mean_per_step_across_restarts():
    pages = [histogram(1, 10), histogram(6, 20), histogram(6, 20), histogram(2, 1)]
    assert build_time_series(pages, "t_seconds") == {"mean of t_seconds": [None, 0.5, None, 2]}


def test_histogram_has_no_mean_just_after_a_failed_scrape():
    pages = [histogram(1, 1000), "", histogram(6, 1010), histogram(11, 1020)]
    assert build_time_series(pages, "t_seconds") == {"mean of t_seconds": [None, None, None, 0.5]}


def test_a_histogram_that_appears_counts_from_zero():
    assert build_time_series(["up 1", histogram(5, 10)], "t_seconds") == {"mean of t_seconds": [None, 0.5]}


def test_a_comparison_lists_the_silent_members_of_the_same_role():
    scrapes = {"pd0": ["", ""], "tikv0": ["up 1", "up 2"], "tikv1": ["", ""], "tikv2": ["other 1", "other 1"]}
    roles = {name: name[:-1] for name in scrapes}
    assert compare_members(scrapes, roles, "up") == {"up": {"tikv0": [1, 2], "tikv1": [None, None]}}
