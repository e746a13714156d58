"""Steps for `Site.run` that no command provides: they break a member, or repair it as its owner would."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import signal
from pathlib import Path

import psutil
from broken_members import broken
from fix_site import paste

from drillyard.clients.http import HttpClient
from drillyard.drills.trial.setup import _split_at
from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.version import EMULATED_VERSION
from drillyard.model.topology import Role
from drillyard.system import environment
from drillyard.system.waiting import Clock
from drillyard.wire import metapb, pdpb, services

BROKEN = "tikv1"
TIFLASH_ID = 9000
# Lock the data directory before the server can.
SECOND_SERVER = """
import fcntl, os
from drillyard.emulator.host.data_directory import _LOCK_FILE
directory = next(one.split("=", 1)[1] for one in arguments if one.startswith("--data-dir="))
fcntl.flock(lock := os.open(f"{directory}/{_LOCK_FILE}", os.O_RDWR), fcntl.LOCK_EX)
os.write(lock, str(os.getpid()).encode())
"""
OLD_KEEPER = """
import os
from drillyard.system import release
if os.getppid() == {}:
    os.environ[release.RELEASE_ENV_VAR] = "old"
    release.exit_on_release_mismatch()
"""
LEAKED_FILES = """
import os, resource
resource.setrlimit(resource.RLIMIT_NOFILE, (4000, 4000))
leaked = [os.dup(1) for _ in range(3650)]
"""


def attempt(command):
    """Run a command that may fail, such as the start of a broken member."""
    return lambda site: paste(site.cluster.scope, f"{command} --name {site.cluster.name}")


async def attach(site):
    """From now on, diagnose the cluster through a read-only attachment."""
    assert await paste(site.cluster.scope, f"attach prod --pd {','.join(site.cluster.deployment.pd_endpoints)}") == 0
    site.viewed_as = "prod"


def lead_from(name):
    async def step(site):
        for region in await site.cluster.pd.regions(10):
            if region["leader"]["store_id"] != (await site.cluster.store_of(name)).store_id:
                await site.run(f"act move-leader region={region['id']} member={name}", 15)

    return step


def split(count):
    return lambda site: _split_at(site.cluster, [b"part%03d" % number for number in range(count)])


def map_store_to_port(port):
    async def step(site):
        address = site.cluster.member(BROKEN).address
        assert (
            await paste(site.cluster.scope, f"attach prod --map-address {address}={address.split(':')[0]}:{port}") == 0
        )

    return step


# ---- Data directories ----


def _spare_disk(site, name) -> Path:
    return site.folder / f"disk-{name}"


def unmount(*names):
    return lambda site: [shutil.move(site.cluster.member(name).data_dir, _spare_disk(site, name)) for name in names]


def mount(*names):
    def step(site):
        for name in names:
            shutil.rmtree(site.cluster.member(name).data_dir)
            shutil.move(_spare_disk(site, name), site.cluster.member(name).data_dir)

    return step


def mount_foreign_files(site):
    (directory := site.cluster.member(BROKEN).data_dir).mkdir()
    (directory / "holiday.jpg").write_bytes(b"sand")


def shift_data_format(by):
    def step(site):
        path = site.cluster.member(BROKEN).data_dir / "drillyard.json"
        path.write_text(re.sub(r'(?<="format": )\d+', lambda old: str(int(old[0]) + by), path.read_text()))

    return step


# ---- Virtual members ----


def _virtual_process(site, name):
    return site.cluster.runtime._runtime_for_cluster(site.cluster.name).keepers[site.cluster.name].runs[name]


def exit_with(code):
    return lambda site: _virtual_process(site, BROKEN).exit(code)


def shift_clock(site):
    clock = _virtual_process(site, BROKEN).host.environment
    now = clock.now
    site.patches.setattr(clock, "now", lambda: now() + 6)


def drop_raft_messages(site):
    step, pid = Engine._step, site.cluster.member(BROKEN).pid
    site.patches.setattr(Engine, "_step", lambda *call: environment.current().pid() != pid and step(*call))


def install_version(version):
    return lambda site: site.patches.setattr("drillyard.emulator.tikv.server.EMULATED_VERSION", version)


def export(name, value):
    """Add a sample that only a real store produces to the broken member's metrics, until it is restarted."""

    def step(site):
        render = Registry.render
        added = {site.cluster.member(BROKEN).pid: f"# TYPE {name} untyped\n{name} {value}\n".encode()}
        site.patches.setattr(Registry, "render", lambda own: render(own) + added.get(environment.current().pid(), b""))

    return step


def block_metrics(site):
    """Refuse requests for the broken member's metrics, as a proxy might."""
    get, address = HttpClient.get, site.cluster.member(BROKEN).status_address

    def filtered(client, path, **options):
        return get(client, "/blocked" if (client.address, path) == (address, "/metrics") else path, **options)

    site.patches.setattr(HttpClient, "get", filtered)


def suspend_soon(site):
    """Make the time since boot jump, which is how a process sees that the machine slept."""
    since_boot = Clock.since_boot
    asyncio.get_running_loop().call_later(2, site.patches.setattr, Clock, "since_boot", lambda own: since_boot(own) + 9)


async def register_tiflash(site):
    labels = [metapb.StoreLabel(key="engine", value="tiflash")]
    store = metapb.Store(id=TIFLASH_ID, address="tiflash.invalid:3930", version=EMULATED_VERSION, labels=labels)
    async with site.cluster.txn_client() as client:
        await client.requests.pd.call(services.PD.PutStore, pdpb.PutStoreRequest(store=store))


def start_tiflash(site):
    async def send_heartbeats():
        request = pdpb.StoreHeartbeatRequest(stats=pdpb.StoreStats(store_id=TIFLASH_ID, is_busy=True))
        async with site.cluster.txn_client() as client:
            while True:
                await client.requests.pd.call(services.PD.StoreHeartbeat, request)
                await asyncio.sleep(1)

    site.tasks.append(asyncio.create_task(send_heartbeats()))


def unpatch(site):
    site.patches.undo()


# ---- Members that are processes ----


def install_server(folder: Path, defect: str = "pass") -> str:
    return broken(folder / "bin", Role.TIKV, defect, only=BROKEN)


def install(defect="pass"):
    """Make the broken member run some Python code at each start."""
    return lambda site: install_server(site.folder, defect)


def overwrite_server(content: bytes):
    return lambda site: Path(install_server(site.folder)).write_bytes(content)


def outdate_keeper(site):
    """Make the broken member see the running keeper, but not a later one, as part of another release."""
    keeper = psutil.Process(site.cluster.member("tikv0").pid).ppid()
    install_server(site.folder, OLD_KEEPER.format(keeper))


def issue_certificate(*days):
    return lambda site: site.tls_files.issue("tikv", days=days)


def kill_keeper(site):
    os.kill(psutil.Process(site.cluster.member(BROKEN).pid).ppid(), signal.SIGKILL)
