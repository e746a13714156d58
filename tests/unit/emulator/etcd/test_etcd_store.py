"""Compare etcd's MVCC store with a model that keeps a full copy of the keys for every revision."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from drillyard.emulator.placement.etcd.errors import EtcdError, EtcdErrorCode
from drillyard.emulator.placement.etcd.store import EtcdRange, EtcdStore, KeyValue

KEYS = [b"a", b"a\0", b"aa", b"b", b"c", b"d"]
ENDS = [b"", b"\0", *KEYS]
ALL = EtcdRange.from_request(b"\0", b"\0")


class Model:
    """Every revision has its own dictionary: key -> (value, created, modified, version)."""

    def __init__(self) -> None:
        self.revisions: dict[int, dict[bytes, tuple[bytes, int, int, int]]] = {1: {}}
        self.changes: dict[int, list[tuple[bytes, bytes | None]]] = {}
        self.compacted = 0

    @property
    def revision(self) -> int:
        return max(self.revisions)

    def write(self, puts: dict[bytes, bytes], deleted: set[bytes]) -> None:
        now = dict(self.revisions[self.revision])
        revision = self.revision + 1
        changes: list[tuple[bytes, bytes | None]] = []
        for key in sorted(deleted & now.keys()):
            del now[key]
            changes.append((key, None))
        for key, value in puts.items():
            created, version = (now[key][1], now[key][3] + 1) if key in now else (revision, 1)
            now[key] = (value, created, revision, version)
            changes.append((key, value))
        if changes:
            self.revisions[revision], self.changes[revision] = now, changes

    def range(self, span: EtcdRange, revision: int) -> list[tuple[bytes, bytes, int, int, int]]:
        return [(key, *kept) for key, kept in sorted(self.revisions[revision].items()) if key in span]


def plain(versions: list[KeyValue]) -> list[tuple[bytes, bytes, int, int, int]]:
    return [(each.key, each.value, each.create_revision, each.mod_revision, each.version) for each in versions]


step = st.one_of(
    st.tuples(
        st.just("write"),
        st.dictionaries(st.sampled_from(KEYS), st.binary(max_size=2), max_size=3),
        st.sampled_from(KEYS),
        st.sampled_from(ENDS),
    ),
    st.tuples(st.just("compact"), st.integers(0, 30)),
    st.tuples(st.just("sweep"), st.integers(1, 5)),
    st.tuples(st.just("restart")),
)


@settings(max_examples=400, deadline=None)
@given(st.lists(step, max_size=30))
def test_every_revision_can_be_read_until_it_is_compacted(steps: list[tuple]) -> None:
    store, model = EtcdStore(), Model()
    for kind, *arguments in steps:
        if kind == "write":
            puts, first, end = arguments
            span = EtcdRange.from_request(first, end)
            store.delete(span)
            for key, value in puts.items():
                store.put(key, value)
            store.commit()
            model.write(puts, {key for key in KEYS if key in span})
        elif kind == "compact":
            compact(store, model, arguments[0])
        elif kind == "sweep":
            store.delete_compacted_versions(arguments[0])
        else:
            store = restarted(store)
        check(store, model)


def compact(store: EtcdStore, model: Model, revision: int) -> None:
    if model.compacted < revision <= model.revision:
        store.compact(revision)
        model.compacted = revision
        return
    with pytest.raises(EtcdError) as refused:
        store.compact(revision)
    assert refused.value.fault is (
        EtcdErrorCode.COMPACTED if revision <= model.compacted else EtcdErrorCode.FUTURE_REVISION
    )


def restarted(store: EtcdStore) -> EtcdStore:
    """Return a copy of the store, loaded the way a member loads it from disk."""
    again = EtcdStore()
    again.revision, again.compacted = store.revision, store.compacted
    again.load(reversed(store.versions()))
    assert (again.size, again.present_size) == (store.size, store.present_size)
    return again


def check(store: EtcdStore, model: Model) -> None:
    assert store.revision == model.revision
    for span in (
        ALL,
        EtcdRange.from_request(b"a", b""),
        EtcdRange.from_request(b"aa", b"c"),
        EtcdRange.from_request(b"c", b"a"),
        EtcdRange.from_request(b"b", b"\0"),
    ):
        assert plain(store.range(span)) == model.range(span, model.revision)
        assert store.count_keys(span) == len(model.range(span, model.revision))
        for revision in range(max(1, model.compacted), model.revision + 1):
            assert plain(store.range_at(span, revision)) == model.range(span, revision), revision
    for revision in range(max(1, model.compacted), model.revision + 1):
        made = [(each.key, None if each.is_deletion else each.value) for each in store.changes_since(revision)]
        wanted = [change for each in sorted(model.changes) if each >= revision for change in model.changes[each]]
        assert sorted(made, key=repr) == sorted(wanted, key=repr)
    if model.compacted > 1:
        with pytest.raises(EtcdError, match="required revision has been compacted"):
            store.range_at(ALL, model.compacted - 1)


def test_sweep_removes_superseded_versions() -> None:
    store = EtcdStore()
    for number in range(100):
        store.put(b"k", b"%d" % number)
        store.put(b"gone", b"x")
        store.commit()
        store.delete(EtcdRange.from_request(b"gone", b""))
        store.commit()
    store.compact(store.revision)
    while store.needs_sweep:
        store.delete_compacted_versions(7)
    assert {each.key for each in store.versions()} == {b"k", b"gone"}  # the deletion is in the last revision
    store.put(b"k", b"last")
    store.commit()
    store.compact(store.revision)
    while store.needs_sweep:
        store.delete_compacted_versions(7)
    assert [each.value for each in store.versions()] == [b"last"]
    assert store.size == store.present_size == store.versions()[0].size


def test_incremental_changes_reproduce_the_store() -> None:
    """Replaying the reported additions and removals reproduces the store's versions."""
    store, kept = EtcdStore(), {}
    for number in range(50):
        store.put(b"%d" % (number % 7), b"x")
        store.delete(EtcdRange.from_request(b"%d" % (number % 5), b""))
        store.commit()
        if number % 10 == 9:
            store.compact(store.revision - 3)
        store.delete_compacted_versions(3)
        if number % 4 == 0:
            changes = store.take_changes()
            kept |= {(each.mod_revision, each.place): each for each in changes.added}
            for each in changes.forgotten:
                del kept[each.mod_revision, each.place]
    changes = store.take_changes()
    kept |= {(each.mod_revision, each.place): each for each in changes.added}
    for each in changes.forgotten:
        del kept[each.mod_revision, each.place]
    assert set(kept.values()) == set(store.versions())


def test_the_previous_version_is_known_until_it_is_compacted() -> None:
    store = EtcdStore()
    for value in (b"1", b"2", b"3"):
        store.put(b"k", value)
        store.commit()
    first, second, third = store.changes_since(2)
    assert store.previous_version(first) is None
    assert store.previous_version(third) is second
    store.compact(3)
    assert store.previous_version(second) is None
    assert store.previous_version(third) is second


def test_changes_come_in_whole_revisions() -> None:
    store = EtcdStore()
    for _ in range(3):
        for number in range(900):
            store.put(b"%d" % number, b"")
        store.commit()
    assert {each.mod_revision for each in store.changes_since(2)} == {2, 3}
    assert len(store.changes_since(2)) == 1800
    assert len(store.changes_since(4)) == 900
    assert store.changes_since(5) == []


def test_a_key_belongs_to_the_lease_of_its_last_put() -> None:
    store = EtcdStore()
    store.put(b"a", b"", 7)
    store.put(b"b", b"", 7)
    store.commit()
    store.put(b"a", b"", 8)
    store.commit()
    assert store.attached == {7: {b"b"}, 8: {b"a"}}
    store.delete(ALL)
    store.commit()
    assert store.attached == {}
