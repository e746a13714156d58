"""Test that a watch receives every change to its keys exactly once and in order."""

from __future__ import annotations

import random

import pytest

from drillyard.emulator.placement.etcd.store import EtcdRange, EtcdStore
from drillyard.emulator.placement.etcd.watches import StreamWatches
from drillyard.wire import etcdserverpb as pb
from drillyard.wire import mvccpb


def drain_responses(watches: StreamWatches, store: EtcdStore) -> list[pb.WatchResponse]:
    """Return all pending watch responses."""
    found = []
    while (responses := watches.pending_responses(store)) is not None:
        found += responses
    return found


def write(store: EtcdStore, *keys: bytes, value: bytes = b"") -> None:
    for key in keys:
        store.put(key, value)
    store.commit()


@pytest.mark.parametrize("seed", range(5))
def test_nothing_is_missed_and_nothing_comes_twice(seed: int) -> None:
    rng, store = random.Random(seed), EtcdStore()
    watches = StreamWatches(1 << 20)
    watches.create(store, pb.WatchCreateRequest(key=b"a", range_end=b"c", start_revision=1))
    seen: list[tuple[int, bytes, int]] = []
    written: list[tuple[int, bytes, int]] = []
    for _ in range(300):
        keys = rng.sample([b"a", b"b", b"c"], rng.randint(1, 3))
        for key in keys:
            if rng.random() < 0.3 and store.get(key) is not None:
                store.delete(EtcdRange.from_request(key, b""))
                written.append((store.revision + 1, key, mvccpb.Event.DELETE))
            else:
                store.put(key, b"")
                written.append((store.revision + 1, key, mvccpb.Event.PUT))
        store.commit()
        if rng.random() < 0.2:
            for response in drain_responses(watches, store):
                assert response.header.revision == store.revision
                seen += [(event.kv.mod_revision, event.kv.key, event.type) for event in response.events]
    last_responses = drain_responses(watches, store)
    seen += [(event.kv.mod_revision, event.kv.key, event.type) for each in last_responses for event in each.events]
    assert seen == [each for each in written if each[1] != b"c"]


def test_watch_starts_at_the_next_revision() -> None:
    store, watches = EtcdStore(), StreamWatches(1 << 20)
    write(store, b"k")
    created = watches.create(store, pb.WatchCreateRequest(key=b"k"))
    assert (created.watch_id, created.created, created.header.revision) == (0, True, 2)
    assert drain_responses(watches, store) == []
    write(store, b"k")
    [response] = drain_responses(watches, store)
    assert [event.kv.mod_revision for event in response.events] == [3]


def test_watch_behind_a_compaction_is_cancelled() -> None:
    store, watches = EtcdStore(), StreamWatches(1 << 20)
    watches.create(store, pb.WatchCreateRequest(key=b"k", start_revision=1))
    write(store, b"k")
    write(store, b"k")
    store.compact(3)
    [response] = drain_responses(watches, store)
    assert (response.canceled, response.compact_revision) == (True, 3)
    assert len(watches) == 0


def test_watch_ids_are_chosen_by_the_client_or_allocated() -> None:
    store, watches = EtcdStore(), StreamWatches(1 << 20)
    wanted = [0, 1, 0, 0, 1]
    given = [watches.create(store, pb.WatchCreateRequest(key=b"k", watch_id=each)) for each in wanted]
    assert [each.watch_id for each in given] == [0, 1, 2, 3, -1]
    assert given[-1].cancel_reason == "mvcc: duplicate watch ID provided on the WatchStream"
    canceled = watches.cancel(store, 2)
    assert canceled is not None
    assert (canceled.watch_id, canceled.canceled) == (2, True)
    assert watches.cancel(store, 2) is None


def test_large_revision_is_fragmented_if_the_watch_allows_it() -> None:
    store, watches = EtcdStore(), StreamWatches(1000)
    for may_split in (False, True):
        watches.create(store, pb.WatchCreateRequest(key=b"a", range_end=b"z", fragment=may_split))
    write(store, b"a", b"b", b"c", b"d", value=b"x" * 400)
    whole, *parts = drain_responses(watches, store)
    assert len(whole.events) == 4
    assert [(len(part.events), part.fragment) for part in parts] == [(2, True), (2, False)]


def test_progress_is_reported_when_all_was_sent() -> None:
    store, watches = EtcdStore(), StreamWatches(1 << 20)
    watches.create(store, pb.WatchCreateRequest(key=b"k", progress_notify=True))
    watches.create(store, pb.WatchCreateRequest(key=b"other"))
    assert [each.watch_id for each in watches.periodic_progress(store)] == [0]
    write(store, b"k")
    assert watches.progress_notification(store) is None
    drain_responses(watches, store)
    answer = watches.progress_notification(store)
    assert answer is not None
    assert (answer.watch_id, answer.header.revision) == (-1, 2)
    assert watches.periodic_progress(store) == [], "a watch that just received an event needs no progress report"
    assert [each.watch_id for each in watches.periodic_progress(store)] == [0]


def test_a_history_of_large_values_comes_in_whole_revisions() -> None:
    store, watches = EtcdStore(), StreamWatches(1 << 20)
    watches.create(store, pb.WatchCreateRequest(key=b"a", range_end=b"z"))
    for keys in ((b"a", b"b"), (b"c",), (b"d",)):
        write(store, *keys, value=bytes(5 << 20))
    assert [len(response.events) for response in drain_responses(watches, store)] == [2, 1, 1]
