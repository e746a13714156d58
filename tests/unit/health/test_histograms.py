"""Tests for the histogram means that the `metrics` action reports for a time window."""

from drillyard.health.histograms import format_histogram_means


def test_mean_covers_only_the_window() -> None:
    idle = ["idle_seconds_sum 1", "idle_seconds_count 1", "region_count 3", "bad_seconds_sum x"]
    before = ['sync_seconds_sum{db="kv"} 100', 'sync_seconds_count{db="kv"} 10', *idle]
    after = ['sync_seconds_sum{db="kv"} 100.5', 'sync_seconds_count{db="kv"} 20', *idle]
    assert format_histogram_means(before, after, "_seconds") == [
        'sync_seconds{db="kv"}: mean 50.00 ms, count 10',
        "idle_seconds: count 0",
    ]
    assert format_histogram_means(before, after, "region") == []
