"""Three stores on virtual time under a fake PD, for tests that script PD's responses or inspect its requests."""

import asyncio
from contextlib import closing
from dataclasses import replace

from drillyard.model.deployment import Operation
from drillyard.model.topology import Purpose, Role, Topology
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.virtual import plans, world
from drillyard.wire.rpc import Channel, RpcError, protocol_factory
from tests.support.fake_pd import PdService
from tests.support.tikv_members import Place
from tests.support.waiting import until_async

NAME = "test"
STORES = ("tikv0", "tikv1", "tikv2")
CONFIG = {"raftstore.pd-store-heartbeat-tick-interval": "500ms", "raftstore.pd-heartbeat-tick-interval": "500ms"}


def on_virtual_stores(home, steps, config=None):
    """Run `await steps(stores)`. Two fake PD members are serving; the test starts the stores that it needs."""

    async def work(runtime):
        await runtime.prepare(UpRequest(NAME, Topology.of(pd=2), runtime="virtual"))
        stores = VirtualStores(runtime)
        stores.configure(CONFIG | (config or {}))
        try:
            await stores.start_pd()
            return await steps(stores)
        finally:
            stores.kill_pd(0, 1)

    async def run():
        with world.create(home, seed=1) as made:
            return await made.run(work(made.runtime))

    return asyncio.run(run())


async def call(address, method, request, timeout_s=10.0):
    host, _, port = address.rpartition(":")
    with closing(Channel(host, int(port))) as channel:
        return await channel.unary(method, request, timeout_s=timeout_s)


class VirtualStores:
    def __init__(self, runtime):
        self.pd = PdService()
        self._runtime = runtime
        self._keeper = runtime.keepers[NAME]
        self._pd_hosts = []

    @property
    def plan(self):
        return self._keeper.plan

    def configure(self, config):
        """Add settings to every store's configuration file. They take effect at its next start."""
        members = tuple(
            replace(one, config={**one.config, **config}) if one.role is Role.TIKV else one
            for one in self.plan.topology.members
        )
        self._keeper.plan = replace(self.plan, topology=replace(self.plan.topology, members=members))
        plans.save(self.plan)

    async def start_pd(self):
        for index, member in enumerate(self.plan.topology.of_role(Role.PD)):
            host = self._keeper.new_host(member.host)
            self._pd_hosts.append(host)
            self.pd.addresses.append(member.address(Purpose.CLIENT))
            await host.create_server(
                protocol_factory(self.pd.handlers(index)), member.host, member.ports[Purpose.CLIENT]
            )

    def kill_pd(self, *indexes):
        for index in indexes:
            if not self._pd_hosts[index].is_closed():
                self._pd_hosts[index].close()

    async def act(self, operation, *names):
        for name in names:
            await self._keeper.act(name, operation)

    async def start_all(self):
        await self.act(Operation.START, *STORES)
        await self.wait_replicated()

    async def start_alone(self, name):
        """Start one store, and keep the region at one replica."""
        self.pd.mind.wanted_voters = 1
        await self.act(Operation.START, name)
        await until_async(lambda: self.pd.mind.leader, "the region has a leader")

    async def wait_replicated(self):
        def has_three_voters(report):
            return [peer.role for peer in report.region.peers] == [0, 0, 0] and not report.pending_peers

        await until_async(lambda: any(map(has_three_voters, self.pd.mind.reports[-1:])), "the region has three voters")

    async def member(self, name):
        return (await self._runtime.deployment(NAME)).member(name)

    def address_of(self, peer):
        return self.pd.mind.stores[peer.store_id].address

    def place(self):
        """The region and its leader, as last reported to PD."""
        mind = self.pd.mind
        return Place(self.address_of(mind.leader), mind.region, mind.leader)

    def leader(self):
        """The name of the store that leads the region."""
        address, topology = self.place().address, self.plan.topology
        return next(name for name in STORES if topology.member(name).address(Purpose.CLIENT) == address)

    def followers(self):
        return [name for name in STORES if name != self.leader()]

    def log_text(self, *names):
        return "".join(self.plan.log_path(name).read_text() for name in names)

    async def ask_leader(self, method, **fields):
        """Send a request to the current leader, and retry until the answer has no region error."""

        async def attempt():
            place = self.place()
            try:
                answer = await call(place.address, method, method.request(context=place.context(), **fields), 2)
            except RpcError:
                return None
            assert answer.error == ""
            return None if answer.HasField("region_error") else answer

        return await until_async(attempt, f"{method.path} is served")
