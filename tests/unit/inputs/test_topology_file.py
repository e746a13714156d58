"""Tests for parsing and validating topology files."""

from __future__ import annotations

import tomllib

import pytest

from drillyard.inputs.topology_file import parse_topology
from drillyard.model.topology import Profile, Purpose, Role, Topology, TopologyError, render_config


def test_an_empty_file_is_the_default() -> None:
    assert parse_topology("") == Topology.of()


def test_profile_defaults_to_runtime_default() -> None:
    assert parse_topology("tikv = 1", usual=Profile.UPSTREAM).profile is Profile.UPSTREAM
    assert parse_topology('profile = "laptop"', usual=Profile.UPSTREAM).profile is Profile.LAPTOP


def test_counts_and_profile() -> None:
    assert parse_topology('pd = 1\ntikv = 5\nprofile = "upstream"') == Topology.of(1, 5, Profile.UPSTREAM)


def test_file_with_all_options() -> None:
    whole = parse_topology(
        """
        tikv = 3
        host = "127.0.0.2"
        [[pd]]
        name = "alpha"
        client-port = 4000
        peer-port = 4001
        flags = ["--force-new-cluster"]
        config = { lease = 7, replication = { location-labels = ["zone"] } }
        [[pd]]
        host = "127.0.0.3"
        [pd-config]
        lease = 5
        schedule.max-store-down-time = "1m"
        [tikv-config.raftstore]
        hibernate-regions = false
        """
    )
    alpha, pd1, tikv0 = whole.members[:3]
    assert (alpha.name, alpha.host, alpha.flags) == ("alpha", "127.0.0.2", ("--force-new-cluster",))
    assert alpha.ports == {Purpose.CLIENT: 4000, Purpose.PEER: 4001}
    assert alpha.config == {
        "lease": 7,
        "schedule.max-store-down-time": "1m",
        "replication.location-labels": ["zone"],
    }
    assert (pd1.name, pd1.host, pd1.ports, pd1.config["lease"]) == ("pd1", "127.0.0.3", {}, 5)
    assert (tikv0.role, tikv0.config) == (Role.TIKV, {"raftstore.hibernate-regions": False})


@pytest.mark.parametrize(
    ("text", "field", "words"),
    [
        ("pd = [", "cluster.toml", "not TOML"),
        ("pds = 3", "pds", "unknown key; did you mean pd?"),
        ("zebra = 3", "zebra", "unknown key; valid keys: profile, host, pd, tikv, pd-config, tikv-config"),
        ('[[pd]]\nclientport = 3\n[[pd]]\nname = "b"', "pd[0].clientport", "unknown key; did you mean client-port?"),
        ("[[tikv]]\npeer-port = 3", "tikv[0].peer-port", "unknown key"),
        ('[[pd]]\nclient-port = "high"', "pd[0].client-port", "'high' is not valid here; write a whole number"),
        ("pd = [1]", "pd[0]", "1 is not valid here; write a table"),
        ('profile = "fast"', "profile", "write one of 'laptop' or 'upstream'"),
        ("pd = 0", "pd", "0 PD members; give a number from 1 to 50"),
        ("[pd-config]\nsince = 1979-05-27", "since", "is not a valid setting value"),
        ("[pd-config]\nsince = [1979-05-27]", "since", "is not a valid setting value"),
        ("[pd-config]\nlease = 1e400", "cluster.toml", "pd-config.lease is not a finite number"),
        ("tikv = 100_000_000_000", "tikv", "give a number from 1 to 50"),
        pytest.param("[[tikv]]\n" * 201, "tikv", "more than 200 tables", id="many-tables"),
        ('[[pd]]\nflags = ["\\u0000"]', "pd[0] (pd0).flags", "NUL"),
        ("[[pd]]\nclient-port = 70000", "pd[0] (pd0).client-port", "out of range"),
        ("pd = 2\n[[tikv]]\nstatus-port = 70000", "tikv[0] (tikv0).status-port", "out of range"),
    ],
)
def test_invalid_file_is_rejected(text: str, field: str, words: str) -> None:
    with pytest.raises(TopologyError) as caught:
        parse_topology(text, "cluster.toml")
    assert field in [problem.field for problem in caught.value.problems]
    assert words in str(caught.value)


TOP_LEVEL_LINES = ['profile = "upstream"', "pd = 5", "tikv = 5", 'tikv = [{ name = "a" }]', "pd-config.lease = 3"]
TOP_LEVEL_LINES += ["tikv-config.storage.api-version = 2"]
MEMBER_LINES = ["client-port = 4000", "peer-port = 4001", "status-port = 4002", 'flags = ["-x"]', "config.lease = 3"]
SETTINGS_TABLES = ["[pd-config]", "[tikv-config]", "[pd-config.schedule]", "[tikv-config.rocksdb.defaultcf]"]
SETTINGS_TABLES += ["[[pd-config.schedule.schedulers]]", "[[pd]]\n[pd.config]", "[[tikv]]\n[tikv.config.storage]"]
LABEL_TABLES = ["[tikv-config.server.labels]", "[[tikv]]\n[tikv.config.server.labels]", "[pd-config.labels]"]


@pytest.mark.parametrize(
    ("tables", "lines"),
    [
        (SETTINGS_TABLES, [*TOP_LEVEL_LINES, *MEMBER_LINES, 'host = "127.0.0.2"', 'name = "a"']),
        (LABEL_TABLES, [*TOP_LEVEL_LINES, *MEMBER_LINES]),
        (["[[pd]]", "[[tikv]]"], TOP_LEVEL_LINES),
        ([""], [*MEMBER_LINES, 'name = "a"']),
    ],
)
def test_a_key_below_the_wrong_table_is_rejected(tables: list[str], lines: list[str]) -> None:
    for table in tables:
        for line in lines:
            with pytest.raises(TopologyError, match=f"misplaced key: line {len(table.split(chr(10))) + 1} is"):
                parse_topology(f"{table}\n{line}\n")


@pytest.mark.parametrize(
    ("text", "table"),
    [
        ("[pd-config]\nraftstore.capacity = '1GB'", "tikv-config"),
        ("[pd-config]\n'storage.api-version' = 2", "tikv-config"),
        ("[tikv-config.replication]\nmax-replicas = 5", "pd-config"),
        ("[[tikv]]\nname = 'a'\nconfig.schedule.leader-schedule-limit = 1", "pd-config"),
    ],
)
def test_a_setting_of_the_other_server_is_refused(text: str, table: str) -> None:
    with pytest.raises(TopologyError, match=rf"misplaced key: line \d is .* below \[{table}\]"):
        parse_topology(text)


def test_the_error_says_where_a_misplaced_key_belongs() -> None:
    with pytest.raises(TopologyError) as caught:
        parse_topology("[pd-config]\nreplication.max-replicas = 5\n\ntikv = 5\npeer-port = 4001\n")
    count, port = caught.value.problems
    assert (count.field, port.field) == ("pd-config.tikv", "pd-config.peer-port")
    assert "line 4 is in the table pd-config; move `tikv` above the file's first [table] line" in str(caught.value)
    assert "move `peer-port` directly below a member's [[pd]] line" in str(caught.value)


@pytest.mark.parametrize(
    ("text", "setting"),
    [
        ('[tikv-config.pd]\nretry-interval = "1s"', "pd.retry-interval"),
        ('[[tikv]]\nconfig.pd.retry-interval = "1s"', "pd.retry-interval"),
        ('[tikv-config.server.labels]\nhost = "h1"', "server.labels.host"),
        ('[tikv-config]\n"server.labels" = { name = "a" }', "server.labels.name"),
        ('[[tikv]]\nconfig.server.labels = { profile = "ssd" }', "server.labels.profile"),
    ],
)
def test_settings_that_share_a_name_with_a_topology_key_are_accepted(text: str, setting: str) -> None:
    assert setting in parse_topology(text).members[-1].config


def test_settings_reach_the_server_as_they_were_written() -> None:
    text = '[[pd-config.schedule.schedulers]]\ntype = "label"\nargs = ["a"]\n[pd-config."a b"]\n"c=d" = 1'
    assert tomllib.loads(render_config(parse_topology(text).members[0].config)) == tomllib.loads(text)["pd-config"]


def test_typo_in_member_table_gives_single_error() -> None:
    with pytest.raises(TopologyError) as caught:
        parse_topology('[[pd]]\nname = "a"\nclient-prot = 3000')
    assert [problem.field for problem in caught.value.problems] == ["pd[0].client-prot"]


PD_TLS = '[pd-config.security]\ncacert-path = "/ca"\ncert-path = "/cert"\nkey-path = "/key"\n'
TIKV_TLS = '[tikv-config.security]\nca-path = "/ca"\ncert-path = "/cert"\nkey-path = "/key"\n'


def test_certificates_switch_pd_urls_to_https() -> None:
    pd = parse_topology(PD_TLS + TIKV_TLS).members[0]
    assert pd.tls_paths == ("/ca", "/cert", "/key")
    assert pd.url(Purpose.CLIENT, "127.0.0.1:2379") == "https://127.0.0.1:2379"
    assert parse_topology("").members[0].url(Purpose.CLIENT, "127.0.0.1:2379") == "http://127.0.0.1:2379"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (PD_TLS, "TLS is configured for some members but not for tikv0"),
        (PD_TLS + TIKV_TLS.replace("/ca", "ca"), "a TLS path is relative"),
    ],
)
def test_tls_that_cannot_work_is_refused(text: str, words: str) -> None:
    with pytest.raises(TopologyError, match=words):
        parse_topology(text)
