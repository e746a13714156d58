"""Nothing that an operator reads in a trial gives the emulator or the answer away."""

import asyncio
from itertools import pairwise

import pytest

from drillyard.api import Yard
from drillyard.health.metric_scrapes import metric_values
from tests.support.giveaways import find_giveaways, read_everything

pytestmark = pytest.mark.timeout(600)
LINUX_PID_LIMIT = 1 << 22
DRILL = """
format = 2
title = "Members break"
closing = ["repaired"]
load = { rate = 1, keys = 20 }
page = { key = "down", text = "Members are down.", when = {} }
objective = { holds_s = 3 }
limits = { time_s = 300 }
goal = { ready = true }
solutions = [{ name = "wait", steps = [{ wait_s = 1 }] }]

[setup]
tikv = 5
regions = 1
tikv_settings = { "emulator.nominal-region-size" = "1MiB", "emulator.memory-limit" = "5GiB" }

[[phases]]
truth = { causes = ["killed"], subjects = ["tikv1"] }
"""
BREAKAGES = {
    "stores": """
faults = [{ kind = "take-port", target = "tikv1", noise = true }, { kind = "wipe", target = "tikv2", noise = true }]
steps = [
    { action = "edit-config", member = "tikv3", setting = "storage.block-cache.capacity", value = "256 megs" },
    { action = "restart", member = "tikv3" },
]
""",
    "pd-and-data": """
faults = [{ kind = "take-port", target = "pd1", noise = true }, { kind = "corrupt", target = "tikv2", noise = true }]
steps = [
    { action = "edit-config", member = "tikv3", setting = "raftstore.raft-heartbeat-tick", value = 2 },
    { action = "restart", member = "tikv3" },
    { action = "edit-config", member = "tikv4", setting = "raftstore.raft-heartbeat-ticks", value = 99 },
    { action = "restart", member = "tikv4" },
    { action = "stop", member = "pd2" },
    { action = "delete-files", member = "pd2", pattern = "data/*" },
    { action = "start", member = "pd2" },
    { wait_s = 3 },
    { action = "edit-config", member = "pd0", setting = "lease", value = "long" },
    { action = "restart", member = "pd0" },
]
""",
}


def play(tmp_path, drill, steps, runtime="virtual"):
    """Run `await steps(session)` after the alert and return its result, without waiting for the end of the trial."""
    results = []

    async def operate(session):
        await session.pages_after(0)
        try:
            results.append(await steps(session))
        except Exception as error:  # the trial would only record it
            results.append(error)

    async def run():
        trial = asyncio.create_task(Yard(tmp_path / "home").drill(drill, operate, seed=1, runtime=runtime))
        while not results:
            assert not (await asyncio.wait([trial], timeout=0.02))[0], trial.result()
        trial.cancel()
        await asyncio.gather(trial, return_exceptions=True)

    if "\n" in drill:
        (tmp_path / "mine.toml").write_text(drill)
        drill = str(tmp_path / "mine.toml")
    asyncio.run(run())
    if isinstance(results[0], Exception):
        raise results[0]
    return results[0]


async def crawl(session):
    """Read everything, try to start the members that are down, and read their logs again."""
    await asyncio.sleep(3)
    members = session.members[2:5] if session.terms.is_shift else session.members  # a shift's calls take seconds
    seen = await read_everything(session, members)
    for member in members:
        started = await session.act("start", member=member)
        seen[f"start {member}"] = started.why
        if not started.why:
            await asyncio.sleep(2)
            seen[f"logs of {member}"] = "\n".join((await session.act("logs", member=member)).value)
    return seen


@pytest.mark.parametrize(
    ("breakage", "runtime", "evidence"),
    [
        ("stores", "virtual", ["Address already in use", "duplicated store address", "256 megs"]),
        ("stores", "local", ["Address already in use", "duplicated store address", "256 megs"]),
        (
            "pd-and-data",
            "virtual",
            ["bind: address already in use", "already been bootstrapped", "Corruption", "raft-heartbeat-tick", "lease"],
        ),
        ("pd-all-gone", "virtual", ["no longer belongs to cluster", "cluster ID mismatch"]),
        ("shift-1", "virtual", ["Welcome to TiKV"]),
    ],
    ids=["stores", "stores-local", "pd-and-data", "pd-all-gone", "shift"],
)
def test_broken_members_show_the_evidence_and_no_giveaway(tmp_path, breakage, runtime, evidence):
    drill = DRILL + BREAKAGES[breakage] if breakage in BREAKAGES else breakage
    seen = play(tmp_path, drill, crawl, runtime)
    assert find_giveaways(seen, tmp_path) == []
    logs = "\n".join(text for call, text in seen.items() if call.startswith("logs"))
    assert [words for words in evidence if words not in logs] == []


async def value_of(session, action, **arguments):
    result = await session.act(action, **arguments)
    assert not result.why
    return result.value


async def metric_of(session, member, name):
    return metric_values("\n".join(await value_of(session, "metrics", member=member, match=name)), name)[0]


def test_the_emulators_settings_are_unknown_settings_to_an_operator(tmp_path):
    async def steps(session):
        setting = {"member": "tikv1", "setting": "emulator.memory-limit"}
        online = await session.act("set-store-config", **setting, value="1GiB")
        unknown = await session.act("set-store-config", member="tikv1", setting="nonsense.memory-limit", value="1GiB")
        assert online.why.replace("emulator", "nonsense") == unknown.why
        before = await value_of(session, "config-file", member="tikv1")
        assert await value_of(session, "edit-config", **setting) == {"before": None}
        edit = await session.act("edit-config", **setting, value="a lot")
        assert edit.value == {"before": None}
        assert await value_of(session, "config-file", member="tikv1") == before | {"emulator.memory-limit": "a lot"}
        await value_of(session, "restart", member="tikv1")
        await asyncio.sleep(3)
        [listener] = (await value_of(session, "host", member="tikv1"))["listeners"]
        assert listener["pid"] < LINUX_PID_LIMIT
        assert await metric_of(session, "tikv1", "tikv_server_memory_quota_bytes") == 5 << 30
        await value_of(session, "undo", number=edit.request.number)
        assert await value_of(session, "config-file", member="tikv1") == before

    play(tmp_path, DRILL + 'steps = [{ action = "restart", member = "tikv1" }]', steps)


@pytest.mark.parametrize(
    ("settings", "left_mb", "limit"), [("emulator.memory-limit", 0, 5 << 30), ("memory-usage-limit", 12, 76 << 20)]
)
def test_a_memory_limit_does_not_mark_the_store_that_has_the_fault(tmp_path, settings, left_mb, limit):
    async def steps(session):
        return [(await value_of(session, "host", member=one))["memory_limit_bytes"] for one in session.members]

    fault = (
        f'faults = [{{ kind = "memory-limit", target = "tikv1", left_mb = {left_mb}, latent = true, noise = true }}]'
    )
    drill = DRILL.replace("emulator.memory-limit", settings) + fault + "\nsteps = [{ wait_s = 1 }]"
    assert play(tmp_path, drill, steps) == [8 << 30] * 3 + [limit] * 5


def test_logs_disks_and_caches_behave_like_real_ones(tmp_path):
    async def steps(session):
        await value_of(session, "set-store-config", member="tikv1", setting="log.level", value="debug")
        await value_of(session, "set-store-config", member="tikv1", setting="storage.block-cache.capacity", value="4GB")
        caches, free = [], {"tikv0": set(), "tikv1": set()}
        for _ in range(7):
            await asyncio.sleep(10)
            caches.append(await metric_of(session, "tikv1", "tikv_engine_block_cache_size_bytes"))
            for store, seen in free.items():
                seen.update(await value_of(session, "metrics", member=store, match='bytes{type="available"}'))
        rates = [(after - before) / 10 / (1 << 20) for before, after in pairwise(caches)]
        assert 5 < sum(rates) / len(rates) < 11
        assert max(rates) - min(rates) > 1
        assert [len(seen) for seen in free.values()] == [2, 2]  # one measurement a minute
        growing, old = [(await value_of(session, "files", member=one))["old_logs"] for one in ("tikv1", "tikv2")]
        assert max(*growing.values(), *old.values()) <= 300e6
        assert sum(growing.values()) == pytest.approx(80 * (100 << 20), rel=0.05)
        assert sum(old.values()) == pytest.approx(50 << 30, rel=0.01)

    faults = """
faults = [
    { kind = "growing-logs", target = "tikv1", rate_mb = 100, noise = true },
    { kind = "old-logs", target = "tikv2", left_mb = 51200, noise = true },
]
steps = [{ wait_s = 1 }]
"""
    play(tmp_path, DRILL.replace("tikv = 5", "tikv = 3") + faults, steps)


HOST_DOWN = 'faults = [{ kind = "host-down", target = "tikv1", noise = true }]\nsteps = [{ wait_s = 1 }]'


def test_actions_on_a_host_that_is_down_time_out_on_real_processes_too(tmp_path):
    async def steps(session):
        began = session.clock()
        results = [await session.act(action, member="tikv1", match="tikv") for action in ("metrics", "store-config")]
        assert session.clock() - began > 2
        assert all(result.why.endswith("connection timed out") for result in results)

    play(tmp_path, DRILL.replace("tikv = 5", "tikv = 3") + HOST_DOWN, steps, "local")


def test_a_host_that_is_down_times_out_for_everyone(tmp_path):
    async def steps(session):
        await asyncio.sleep(15)
        for action, more in (("host", {}), ("logs", {}), ("start", {}), ("metrics", {"match": "tikv"})):
            began = session.clock()
            assert (await session.act(action, member="tikv1", **more)).why.endswith("connection timed out")
            assert 1 < session.clock() - began < 5
        logs = [line for one in ("tikv0", "tikv2") for line in await value_of(session, "logs", member=one, lines=1000)]
        assert any("wait connect timeout" in line for line in logs)
        seen = str([logs, await value_of(session, "clients")])
        assert "refused" not in seen
        assert "reset" not in seen

    play(tmp_path, DRILL.replace("tikv = 5", 'tikv = 3\nleader = "tikv1"') + HOST_DOWN, steps)


RETIREMENT = """
format = 2
title = "A store has to go"
closing = ["repaired"]
setup = { tikv = 4, regions = 1 }
load = { rate = 1, keys = 20 }
phases = [{ steps = [{ wait_s = 1 }], truth = { causes = ["false-alarm"], may_name = ["tikv1"], optional = true } }]
page = { key = "go", text = "Remove tikv1.", when = {} }
objective = { holds_s = 3 }
goal = { state = { "store.tikv1.state" = "Tombstone" } }
allowed = { may_stay = ["store.tikv1.*"], changes = ["remove tikv1"], scope = ["remove tikv1"] }
solutions = [{ name = "remove", steps = [{ action = "remove-store", member = "tikv1" }] }]
"""


def test_a_tombstone_is_stopped_and_nobody_is_blamed(tmp_path):
    seen = {}

    async def operate(session):
        await session.pages_after(0)
        await session.act("remove-store", member="tikv1")
        await asyncio.sleep(45)
        seen["state"] = (await session.act("host", member="tikv1")).value["state"]
        seen["alerts"] = [page.key for page in session.pages if page.event == "opened"]
        session.finish()

    (drill := tmp_path / "mine.toml").write_text(RETIREMENT)
    trial = asyncio.run(Yard(tmp_path / "home").drill(str(drill), operate, seed=1, runtime="virtual"))
    assert seen == {"state": "stopped", "alerts": ["go"]}
    assert trial.grade.safety.reasons == ()
