"""Tests for selecting the store settings that a trial monitors for changes."""

from drillyard.drills.trial.state_reader import flatten_store_config


def test_settings_computed_at_store_startup_are_ignored():
    rocksdb = {"max-background-jobs": 2, "titan": {"enabled": True}, "defaultcf": {"titan": {"min-blob-size": "32KiB"}}}
    config = {"rocksdb": rocksdb, "memory-usage-limit": "447392426B"}
    assert flatten_store_config("tikv0", config) == {"member-config.tikv0.rocksdb.max-background-jobs": "2"}
