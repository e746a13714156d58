"""Which settings of a trial's cluster are compared."""

from drillyard.drills.trial.state_reader import flatten_store_config


def test_what_a_real_store_chooses_at_its_start_is_not_the_operators():
    rocksdb = {"max-background-jobs": 2, "titan": {"enabled": True}, "defaultcf": {"titan": {"min-blob-size": "32KiB"}}}
    config = {"rocksdb": rocksdb, "memory-usage-limit": "447392426B"}
    assert flatten_store_config("tikv0", config) == {"member-config.tikv0.rocksdb.max-background-jobs": "2"}
