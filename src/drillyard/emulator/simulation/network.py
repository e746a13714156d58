"""A simulated network that loses, duplicates, delays and reorders messages, and can cut links in either direction.

A message is a callback that runs at the receiver, provided that the receiver is up and the link has not been cut. The
sender gets no delivery confirmation. Snapshot transfers are the exception: like a stream, they report success or
failure, unless the sender has crashed. A request and its response are two separate messages, so a response may never
arrive.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from drillyard.emulator.simulation.world import MILLISECOND_US, SimulatedMember, World

STRAGGLER_DELAY_FACTOR = 20


class SimulatedNetwork:
    def __init__(self, world: World) -> None:
        self.world = world
        self._cut: set[tuple[int, int]] = set()
        self.messages = 0

    # ---- traffic ----

    def send(
        self, sender: SimulatedMember, to: SimulatedMember, call: Callable[[], object], *, once: bool = False
    ) -> bool:
        """Send a message, and return False if the link is cut. With `once`, the message is never duplicated."""
        world = self.world
        fault_rates, random = world.fault_rates, world.random
        link = (sender.address, to.address)
        if link in self._cut:
            return False
        if fault_rates.loss and random.with_probability(fault_rates.loss):
            return True
        arrive = partial(self._deliver, link, to, call)
        world.schedule(self._delay_us(), arrive)
        if fault_rates.duplication and not once and random.with_probability(fault_rates.duplication):
            world.schedule(self._delay_us(), arrive)
        return True

    def _delay_us(self) -> int:
        fault_rates, random = self.world.fault_rates, self.world.random
        delay_us = 50 + random.below(fault_rates.delay_us)
        if fault_rates.straggling and random.with_probability(fault_rates.straggling):
            delay_us *= STRAGGLER_DELAY_FACTOR
        return delay_us

    def _deliver(self, link: tuple[int, int], to: SimulatedMember, call: Callable[[], object]) -> None:
        if link in self._cut:
            return
        self.messages += 1
        if to.is_up and to.wakes_us <= self.world.now_us:
            call()
        else:
            to.deliver_event(call)

    def request(
        self,
        asker: SimulatedMember,
        asked: SimulatedMember,
        question: Callable[[Callable[[Any], None]], None],
        answered: Callable[[Any], None],
    ) -> None:
        """Send a request, and pass its response to `answered` unless the sender has crashed in the meantime.

        `question` runs at the receiver and is given a callback for sending the response.
        """
        life = asker.life

        def on_response(answer: Any) -> None:
            if asker.life == life:
                answered(answer)

        def reply(answer: Any) -> None:
            self.send(asked, asker, lambda: on_response(answer), once=True)

        self.send(asker, asked, lambda: question(reply), once=True)

    def transfer(
        self, sender: SimulatedMember, to: SimulatedMember, deliver: Callable[[], bool], done: Callable[[bool], None]
    ) -> None:
        """Send a large payload, such as a snapshot, that arrives completely or not at all.

        `deliver` returns whether the receiver accepted it, and `done` reports the result to the sender.
        """
        world = self.world
        life = sender.life
        link, back = (sender.address, to.address), (to.address, sender.address)
        lost = world.random.with_probability(3 * world.fault_rates.loss)

        def report_result(ok: bool) -> None:
            if sender.life == life:
                sender.deliver_event(lambda: done(ok))

        def on_arrival() -> None:
            ok = not lost and to.is_up and link not in self._cut
            if not ok:
                report_result(False)
                return
            self.messages += 1

            def deliver_payload() -> None:
                taken = deliver()
                world.schedule(self._delay_us(), lambda: report_result(taken and back not in self._cut))

            to.deliver_event(deliver_payload)

        world.schedule(2 * MILLISECOND_US + 3 * self._delay_us(), on_arrival)

    # ---- partitions ----

    def cut(self, one: Iterable[SimulatedMember], other: Iterable[SimulatedMember], *, both_ways: bool = True) -> None:
        others = [member.address for member in other]
        for member in one:
            for address in others:
                if address != member.address:
                    self._cut.add((member.address, address))
                    if both_ways:
                        self._cut.add((address, member.address))

    def reconnect(self) -> None:
        self._cut.clear()
