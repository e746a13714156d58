"""Tests keyspace creation, lookup by name and ID, and state transitions."""

from __future__ import annotations

import pytest

from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.store import EtcdStore
from drillyard.emulator.placement.keyspaces import KeyspaceRefused, Keyspaces
from drillyard.wire import drillpb


@pytest.fixture
def keyspaces() -> Keyspaces:
    keyspaces = Keyspaces(EtcdStore(), 7)
    keyspaces.add_default(5)
    return keyspaces


def create(keyspaces: Keyspaces, name: str, **config: str) -> drillpb.PdKeyspace:
    entries = [drillpb.PdKeyspaceCommand.Entry(key=key, value=value) for key, value in config.items()]
    return keyspaces.apply(drillpb.PdKeyspaceCommand(is_new=True, name=name, now_s=9, config=entries))


def test_the_default_keyspace_always_exists(keyspaces: Keyspaces) -> None:
    keyspaces.add_default(6)
    assert (
        keyspaces.get_by_name("DEFAULT")
        == keyspaces.get(0)
        == drillpb.PdKeyspace(name="DEFAULT", created_at=5, state_changed_at=5)
    )


def test_new_keyspaces_get_ids(keyspaces: Keyspaces) -> None:
    assert [create(keyspaces, name).id for name in ("one", "two")] == [1, 2]
    assert [each.name for each in keyspaces.range()] == ["DEFAULT", "one", "two"]
    assert [each.name for each in keyspaces.range(1, 1)] == ["one"]
    with pytest.raises(KeyspaceRefused, match="keyspace does not exist"):
        keyspaces.get_by_name("three")


@pytest.mark.parametrize(
    ("name", "message"),
    [("one", "already exists"), ("", "illegal"), ("a b", "illegal"), ("DEFAULT", "collides with default")],
)
def test_some_names_are_refused(keyspaces: Keyspaces, name: str, message: str) -> None:
    create(keyspaces, "one")
    with pytest.raises(KeyspaceRefused, match=message):
        create(keyspaces, name)


def test_states_follow_in_order(keyspaces: Keyspaces) -> None:
    create(keyspaces, "one")
    for state in (0, 1, 0, 1, 2, 3):
        changed = keyspaces.apply(drillpb.PdKeyspaceCommand(name="one", state=state, now_s=20))
        assert changed.state == keyspaces.get(1).state == state
    for name, state, message in (
        ("one", 0, "from TOMBSTONE to ENABLED"),
        ("DEFAULT", 1, "default"),
        ("one", 9, "to 9"),
    ):
        with pytest.raises(KeyspaceRefused, match=message):
            keyspaces.apply(drillpb.PdKeyspaceCommand(name=name, state=state))


def test_configuration_is_patched(keyspaces: Keyspaces) -> None:
    create(keyspaces, "one", a="1", b="2")
    entry = drillpb.PdKeyspaceCommand.Entry
    changed = keyspaces.apply(drillpb.PdKeyspaceCommand(name="one", config=[entry(key="a"), entry(key="c", value="")]))
    assert dict(changed.config) == {"b": "2", "c": ""}


def test_client_writes_to_keyspace_keys_are_harmless() -> None:
    store = EtcdStore()
    keyspaces = Keyspaces(store, 7)
    keyspaces.add_default(5)
    store.put(etcd_keys.keyspaces(7) + b"zzz", b"\xff\xff")
    store.put(etcd_keys.keyspace_id(7, "odd"), b"no number")
    assert create(keyspaces, "one").id == 1
    with pytest.raises(KeyspaceRefused, match="does not exist"):
        keyspaces.get_by_name("odd")
