"""Tests for rendering the Compose file, and for keeping the committed copy up to date."""

from __future__ import annotations

import json
import re
import shlex
import tomllib
from pathlib import Path

import pytest

from drillyard.api import ClusterOptions
from drillyard.api.options import render_compose
from drillyard.errors import Misuse
from drillyard.inputs.topology_file import parse_topology
from drillyard.model.topology import Config, Member, Profile, Purpose, Role, ServerPaths, Topology, flatten
from drillyard.runtimes.compose import compose_file
from drillyard.runtimes.compose.preflight import MIN_COMPOSE_VERSION
from drillyard.runtimes.store_settings import memory_settings

SUBJECT = Path(__file__).parents[4] / "subjects" / "tikv"
PD_FLAGS = [
    "--name=pd1",
    "--data-dir=/data",
    "--client-urls=http://0.0.0.0:2379",
    "--advertise-client-urls=http://pd1:2379",
    "--peer-urls=http://0.0.0.0:2380",
    "--advertise-peer-urls=http://pd1:2380",
    "--initial-cluster=pd0=http://pd0:2380,pd1=http://pd1:2380,pd2=http://pd2:2380",
]
TIKV_FLAGS = [
    "--addr=0.0.0.0:20160",
    "--advertise-addr=tikv2:20160",
    "--status-addr=0.0.0.0:20180",
    "--advertise-status-addr=tikv2:20180",
    "--data-dir=/data",
    "--pd=pd0:2379,pd1:2379,pd2:2379",
    "--config=/etc/drillyard/config.toml",
]
ODD_NAMES = ["yes", "1", "On", "a.b", "null", "pd", "0x1", "1e1", "N", "PD-1", "x_"]


def default() -> str:
    return compose_file.render(compose_file.default_topology())


def make_topology(*members: Member, profile: Profile = Profile.UPSTREAM) -> Topology:
    return Topology(members, profile)


def section_entries(text: str, part: str) -> dict[str, list[str]]:
    """Return the lines of each entry in a top-level section such as "services", keyed by the entry's raw key."""
    lines = text.splitlines()
    found: dict[str, list[str]] = {}
    for line in lines[lines.index(f"{part}:") + 1 :]:
        if line and not line.startswith(" "):
            break
        if re.match(r"  \S", line):
            key = line.strip().removesuffix(":")
            found[key] = []
        elif line.strip():
            found[key].append(line.removeprefix("    "))
    return found


def field_lines(lines: list[str], field: str) -> list[str]:
    """Return the dedented lines that are nested under `field`."""
    at = next(at for at, line in enumerate(lines) if line.startswith(f"{field}:"))
    found = []
    for line in lines[at + 1 :]:
        if not line.startswith("  "):
            break
        found.append(line[2:])
    return found


def command_arguments(lines: list[str]) -> list[str]:
    """Return a service's command arguments as Compose would parse them."""
    text = " ".join(field_lines(lines, "command"))
    assert "$" not in text.replace("$$", ""), "commands must not contain variables"
    return shlex.split(text.replace("$$", "$"))


# --- the file that is committed --------------------------------------------------------------------------------------


def test_committed_file_matches_rendered_file() -> None:
    committed = (SUBJECT / "docker-compose.yaml").read_bytes()
    assert committed == default().encode()
    assert committed == render_compose(ClusterOptions()).encode()


@pytest.mark.parametrize(("member", "flags"), [("pd1", PD_FLAGS), ("tikv2", TIKV_FLAGS)])
def test_a_container_runs_with_exactly_these_flags(member: str, flags: list[str]) -> None:
    lines = section_entries(default(), "services")[member]
    assert field_lines(lines, "command") == flags, "expected one unquoted flag per line"
    assert command_arguments(lines) == flags


def test_each_tikv_waits_until_every_pd_is_healthy() -> None:
    waits = re.findall(r"depends_on.*service_healthy.*", default())
    assert len(waits) == 3
    for line in waits:
        assert re.findall(r"(\w+): \{condition: service_healthy\}", line) == ["pd0", "pd1", "pd2"]
    services = section_entries(default(), "services")
    assert [name for name, lines in services.items() if any("depends_on" in line for line in lines)] == [
        "tikv0",
        "tikv1",
        "tikv2",
    ]


def test_only_the_first_pd_and_the_first_tikv_are_published_and_only_on_loopback() -> None:
    services = section_entries(default(), "services")
    published = {name: field_lines(lines, "ports") for name, lines in services.items() if "ports:" in lines}
    assert published == {
        "pd0": ['- "127.0.0.1:${PD_PORT:-${PD_HOST_PORT:-2379}}:2379"'],
        "tikv0": [
            '- "127.0.0.1:${TIKV_PORT:-${TIKV_HOST_PORT:-20160}}:20160"',
            '- "127.0.0.1:${TIKV_STATUS_PORT:-${TIKV_STATUS_HOST_PORT:-20180}}:20180"',
        ],
    }


def test_six_members_have_six_named_volumes() -> None:
    names = ["pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2"]
    services = section_entries(default(), "services")
    assert list(services) == names
    assert list(section_entries(default(), "volumes")) == [f"{name}-data" for name in names]
    for name in names:
        assert field_lines(services[name], "volumes") == [f"- {name}-data:/data"]


@pytest.mark.parametrize("name", ["pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2"])
def test_every_member_has_its_image_its_limit_its_policy_and_its_health_check(name: str) -> None:
    lines = section_entries(default(), "services")[name]
    role = Role.PD if name.startswith("pd") else Role.TIKV
    image, memory, grace = {
        Role.PD: ("image: ${PD_IMAGE:-pingcap/pd:v8.5.5}", "mem_limit: ${PD_MEMORY:-512m}", "50s"),
        Role.TIKV: ("image: ${TIKV_IMAGE:-pingcap/tikv:v8.5.5}", "mem_limit: ${TIKV_MEMORY:-1536m}", "20s"),
    }[role]
    assert {image, memory, f"stop_grace_period: {grace}", "restart: on-failure"} <= set(lines)
    *check, interval, timeout, retries, start = field_lines(lines, "healthcheck")
    assert (interval, retries, start) == ("interval: 2s", "retries: 10", "start_period: 30s")
    if role is Role.PD:
        assert json.loads(check[0].removeprefix("test: ")) == ["CMD-SHELL", compose_file.health_check(role)]
    else:
        script = compose_file.store_health_check(f"{name}:20160", ["pd0:2379", "pd1:2379", "pd2:2379"])
        assert [line[4:] for line in check[3:]] == script.replace("$", "$$").splitlines()
    assert timeout == ("timeout: 3s" if role is Role.PD else "timeout: 15s")
    assert ("nofile: ${TIKV_OPEN_FILES:-4096}" in "\n".join(lines)) == (role is Role.TIKV)


def test_file_states_compose_version_and_avoids_newer_features() -> None:
    assert f"requires Docker Compose {'.'.join(map(str, MIN_COMPOSE_VERSION))} or newer" in default()
    assert not re.search(r"(?m)^\s*(start_interval|name|version|file|env_file):", default())


@pytest.mark.parametrize(
    ("role", "url"), [(Role.PD, "localhost:2379/pd/api/v1/ping"), (Role.TIKV, "localhost:20180/status")]
)
def test_health_check_uses_curl_or_wget(role: Role, url: str) -> None:
    numeric = url.replace("localhost", "127.0.0.1")
    assert compose_file.health_check(role) == (
        "unset http_proxy all_proxy ALL_PROXY; if command -v curl >/dev/null; "
        f"then curl -fsS -m 2 -o /dev/null http://{url}; "
        f"else wget -q -T 1 -O /dev/null http://{url} || wget -q -T 1 -O /dev/null http://{numeric}; fi"
    )


@pytest.mark.parametrize(
    ("file", "variables"),
    [
        ("arm64.env", {"PD_IMAGE": "pingcap/pd-arm64:v6.0.0", "TIKV_IMAGE": "pingcap/tikv-arm64:v6.0.0"}),
        (
            "local.env",
            {
                "PD_IMAGE": "drillyard/pd-source:local",
                "TIKV_IMAGE": "drillyard/tikv-emulator:local",
            },
        ),
    ],
)
def test_an_env_file_holds_exactly_the_images_that_it_is_for(file: str, variables: dict[str, str]) -> None:
    lines = [line for line in (SUBJECT / file).read_text().splitlines() if line and not line.startswith("#")]
    assert dict(line.split("=", 1) for line in lines) == variables
    assert variables.keys() <= compose_file.DEFAULTS.keys(), "the Compose file must use every variable"


def test_header_states_member_counts_and_memory() -> None:
    assert default().startswith("# A TiKV cluster of 3 PD and 3 TiKV.")
    assert "(6 GiB in total by default)" in default()
    smaller = compose_file.render(compose_file.default_topology(1, 2))
    assert smaller.startswith("# A TiKV cluster of 1 PD and 2 TiKV.")
    assert "(3.5 GiB in total by default)" in smaller


# --- custom topologies ---


def test_requested_ports_become_variable_defaults() -> None:
    asked = parse_topology("[[pd]]\nclient-port = 12379\n[[tikv]]\nclient-port = 30160\nstatus-port = 30180\n")
    services = section_entries(compose_file.render(asked), "services")
    assert field_lines(services["pd0"], "ports") == ['- "127.0.0.1:${PD_PORT:-${PD_HOST_PORT:-12379}}:2379"']
    assert field_lines(services["tikv0"], "ports") == [
        '- "127.0.0.1:${TIKV_PORT:-${TIKV_HOST_PORT:-30160}}:20160"',
        '- "127.0.0.1:${TIKV_STATUS_PORT:-${TIKV_STATUS_HOST_PORT:-30180}}:20180"',
    ]


def test_other_members_publish_requested_ports() -> None:
    asked = parse_topology("[[pd]]\n[[pd]]\nclient-port = 22379\n[[tikv]]\n[[tikv]]\nstatus-port = 20181\n")
    assert compose_file.published_ports(asked) == {
        ("pd0", Purpose.CLIENT): None,
        ("pd1", Purpose.CLIENT): 22379,
        ("tikv0", Purpose.CLIENT): None,
        ("tikv0", Purpose.STATUS): None,
        ("tikv1", Purpose.STATUS): 20181,
    }
    services = section_entries(compose_file.render(asked), "services")
    assert field_lines(services["pd1"], "ports") == ['- "127.0.0.1:22379:2379"']
    assert field_lines(services["tikv1"], "ports") == ['- "127.0.0.1:20181:20180"']


def test_containers_use_default_ports_internally() -> None:
    asked = parse_topology("[[pd]]\nclient-port = 12379\n[[tikv]]\nclient-port = 30160\n")
    inside = compose_file.container_topology(asked)
    assert inside.is_settled
    assert inside.member("pd0").addresses == {"client": "pd0:2379", "peer": "pd0:2380"}
    assert inside.member("tikv0").addresses == {"client": "tikv0:20160", "status": "tikv0:20180"}


STORE: Config = {
    "rocksdb.max-open-files": 256,
    "raftdb.max-open-files": 256,
    "storage.reserve-space": "0MB",
    "server.graceful-shutdown-timeout": "0s",
    **memory_settings(1536 << 20),
}
ONE_REPLICA: Config = {"replication.max-replicas": 1}
CONFIGS: list[tuple[str, Topology, dict[str, Config]]] = [
    ("the default topology", compose_file.default_topology(), {"tikv0": STORE, "tikv1": STORE, "tikv2": STORE}),
    ("fewer stores than replicas", compose_file.default_topology(1, 1), {"pd0": ONE_REPLICA, "tikv0": STORE}),
    (
        "a setting equal to the server default",
        make_topology(Member("pd0", Role.PD, config={"lease": 3})),
        {"pd0": ONE_REPLICA},
    ),
    (
        "a per-member setting",
        make_topology(
            Member("pd0", Role.PD, config={"replication.max-replicas": 3}),
            Member("tikv0", Role.TIKV, config={"raftstore.raft-heartbeat-ticks": 2, "storage.reserve-space": "5GB"}),
        ),
        {"tikv0": {**STORE, "storage.reserve-space": "5GB"}},
    ),
]


def test_file_limit_and_grace_period_follow_store_settings() -> None:
    own: Config = {"rocksdb.max-open-files": 4000, "server.graceful-shutdown-timeout": "1m500ms"}
    text = compose_file.render(make_topology(Member("pd0", Role.PD), Member("tikv0", Role.TIKV, config=own)))
    assert {"  nofile: ${TIKV_OPEN_FILES:-9256}", "stop_grace_period: 81s"} <= set(
        section_entries(text, "services")["tikv0"]
    )


@pytest.mark.parametrize(("asked", "expected"), [case[1:] for case in CONFIGS], ids=[case[0] for case in CONFIGS])
def test_config_contains_only_non_default_settings(asked: Topology, expected: dict[str, Config]) -> None:
    text = compose_file.render(asked)
    configs = section_entries(text, "configs")
    assert [f"{name}-config" for name in expected] == list(configs)
    for name, settings in expected.items():
        assert flatten(tomllib.loads("\n".join(field_lines(configs[f"{name}-config"], "content")))) == settings
        service = section_entries(text, "services")[name]
        assert field_lines(service, "configs") == [f"- source: {name}-config", "  target: /etc/drillyard/config.toml"]
        assert command_arguments(service)[-1] == "--config=/etc/drillyard/config.toml"
    for name, service in section_entries(text, "services").items():
        assert ("configs:" in service) == (name in expected)


def test_the_laptop_profile_is_a_config_of_every_member() -> None:
    text = compose_file.render(Topology.of(profile=Profile.LAPTOP))
    configs = section_entries(text, "configs")
    assert list(configs) == [f"{name}-config" for name in section_entries(text, "services")]
    pd = field_lines(configs["pd1-config"], "content")
    assert pd == ['election-interval = "1s"', "lease = 2", 'tick-interval = "100ms"']
    assert "raft-heartbeat-ticks" not in "\n".join(configs["tikv0-config"]), "server defaults are omitted"


def test_dollar_signs_in_config_are_escaped() -> None:
    config: Config = {"security.key-path": "$HOME/${x}"}
    text = compose_file.render(make_topology(Member("pd0", Role.PD), Member("tikv0", Role.TIKV, config=config)))
    assert 'key-path = "$$HOME/$${x}"' in field_lines(section_entries(text, "configs")["tikv0-config"], "content")


@pytest.mark.parametrize(
    "flag",
    ["--labels=zone=a b", "--x=$HOME", "--x=${HOME}$", "--x=it's", '--x="y"', "--x=a\\b", "#", "--x=a: b", "*", "-"],
)
def test_a_flag_arrives_as_it_was_given(flag: str) -> None:
    member = Member("tikv0", Role.TIKV, flags=(flag, "--last"))
    asked = make_topology(Member("pd0", Role.PD, config={"replication.max-replicas": 3}), member)
    inside = compose_file.container_topology(asked)
    found = command_arguments(section_entries(compose_file.render(asked), "services")["tikv0"])
    assert tuple(found) == inside.flags_of(inside.member("tikv0"), ServerPaths("/data", compose_file.CONFIG_PATH))
    assert found[-2:] == [flag, "--last"]


@pytest.mark.parametrize("name", ODD_NAMES)
def test_ambiguous_yaml_name_is_quoted_everywhere(name: str) -> None:
    pd = Member(name, Role.PD, config={"lease": 9})
    text = compose_file.render(make_topology(pd, Member("tikv0", Role.TIKV)))
    assert f'"{name}"' in section_entries(text, "services")
    assert f'"{name}-data"' in section_entries(text, "volumes")
    assert f'"{name}-config"' in section_entries(text, "configs")
    assert f'depends_on: {{"{name}": {{condition: service_healthy}}}}' in section_entries(text, "services")["tikv0"]
    assert field_lines(section_entries(text, "services")[f'"{name}"'], "configs")[0] == f'- source: "{name}-config"'


@pytest.mark.parametrize("name", ["yes", "a.b"])
def test_mount_with_ambiguous_name_is_fully_quoted(name: str) -> None:
    """Quoting only the volume name would be invalid YAML, because no space follows the colon."""
    text = compose_file.render(make_topology(Member(name, Role.PD), Member("tikv0", Role.TIKV)))
    assert field_lines(section_entries(text, "services")[f'"{name}"'], "volumes") == [f'- "{name}-data:/data"']


@pytest.mark.parametrize("name", ["pd0", "tikv12", "kv-a1", "a_b2"])
def test_a_plain_name_stays_plain(name: str) -> None:
    text = compose_file.render(make_topology(Member(name, Role.PD), Member("tikv0", Role.TIKV)))
    assert name in section_entries(text, "services")
    assert field_lines(section_entries(text, "services")[name], "volumes") == [f"- {name}-data:/data"]


REFUSED = [
    (
        "a host",
        Member("pd0", Role.PD, host="10.0.0.1"),
        "pd0: host '10.0.0.1' is not supported in containers",
        "remove the host setting, because containers are addressed by name",
    ),
    (
        "a peer port",
        Member("pd0", Role.PD, ports={Purpose.PEER: 2380}),
        "pd0: a peer port cannot be published",
        "remove the peer port, because PD members connect through the container network",
    ),
]


@pytest.mark.parametrize(("member", "wrong", "fix"), [case[1:] for case in REFUSED], ids=[case[0] for case in REFUSED])
def test_unsupported_member_setting_is_rejected_with_fix(member: Member, wrong: str, fix: str) -> None:
    asked = make_topology(member, Member("tikv0", Role.TIKV))
    for make in (compose_file.container_topology, compose_file.render):
        with pytest.raises(Misuse) as raised:
            make(asked)
        assert (raised.value.problem, raised.value.fix) == (wrong, fix)
