"""Test the size of etcd's database file, and which requests a space alarm rejects."""

from drillyard.emulator.placement.etcd.errors import EtcdError
from drillyard.emulator.placement.etcd.quota import MAX_QUOTA_BYTES, DatabaseFile, bytes_in_use, effective_quota
from drillyard.emulator.placement.etcd.state import EtcdState
from drillyard.emulator.placement.etcd.store import EtcdStore
from drillyard.wire import drillpb
from drillyard.wire import etcdserverpb as pb


def with_versions(count: int) -> EtcdStore:
    store = EtcdStore()
    for _ in range(count):
        store.put(b"key", bytes(100_000))
        store.commit()
    return store


def test_the_file_shrinks_only_by_compaction_and_defragmentation() -> None:
    store = with_versions(10)
    full = DatabaseFile().size(store)
    assert DatabaseFile.defragmented(store).size(store) == full > 1_000_000
    store.compact(store.revision)
    file = DatabaseFile().with_size_recorded(store)
    store.delete_compacted_versions(100)
    assert bytes_in_use(store) < 200_000
    store.put(b"other", bytes(100_000))
    assert file.size(store) == full
    assert DatabaseFile.defragmented(store).size(store) < 300_000


def test_a_replay_does_not_undo_a_defragmentation() -> None:
    file, store = DatabaseFile(120_000, compacted=11), with_versions(10)
    assert file.size(store) == 120_000
    store.compact(11)
    assert file.with_size_recorded(store).size(store) == 120_000


def test_the_quota_has_an_upper_bound() -> None:
    assert [effective_quota(size) for size in (0, 4 << 20, 8 << 30)] == [MAX_QUOTA_BYTES, 4 << 20, MAX_QUOTA_BYTES]


def test_alarm_persists_and_rejects_only_requests_that_need_space() -> None:
    state = EtcdState()
    state.apply(drillpb.EtcdCommand(raise_alarm=7))
    state = EtcdState.from_message(state.to_message(with_records=True))

    def is_refused(**kind: object) -> bool:
        return isinstance(state.apply(drillpb.EtcdCommand(**kind)), EtcdError)

    assert is_refused(grant={"id": 1, "ttl_s": 5})
    assert is_refused(txn=pb.TxnRequest(failure=[{"request_put": {"key": b"a"}}]).SerializeToString())
    assert not is_refused(txn=pb.TxnRequest(success=[{"request_delete_range": {"key": b"a"}}]).SerializeToString())
    put = pb.PutRequest(key=b"a").SerializeToString()
    state.apply(drillpb.EtcdCommand(clear_alarm=8))
    assert is_refused(put=put)
    state.apply(drillpb.EtcdCommand(clear_alarm=7))
    assert not is_refused(put=put)
