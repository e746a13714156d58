"""A table from pages to calls that a language model wrote from the generator's source.

It never reads the cluster. It knows only the pages, the clock, and whether a call succeeded.
"""

from __future__ import annotations

from drillyard.drills.rulesets.shift.clusters import CACHE, ENTRY_LIMIT, PD_MEMBERS, ZONES
from drillyard.drills.rulesets.shift.operators.desk import Desk, Duty, Page
from drillyard.model.tape import OPENED
from drillyard.operators.session import OperatorSession

NAME = "model-table"
GUESS, BALANCER, BAD_REQUESTS = "tikv0", "balance-leader-scheduler", "bad-requests"
ADDITIONS = ("log.level", "raftstore.raft-heartbeat-ticks", "raftstore.hibernate-regions", "storage.api-version")


class Table:
    def __init__(self, desk: Desk) -> None:
        self.desk, self.is_shift, self.power_off_s, self.seen_s = desk, False, -1000.0, dict[str, float]()
        self.stores = [f"tikv{number}" for number in range(5)]

    def said(self, *words: str) -> bool:
        return any(all(word in page["text"] for word in words) for page in self.desk.pages)

    def named(self) -> set[str]:
        return {member for page in self.desk.pages if page["event"] == OPENED for member in page["members"]}

    async def post(self, path: str, body: object = None) -> bool:
        return await self.desk.attempt("pd_api", method="POST", path=path, body=body)

    async def delete(self, path: str) -> bool:
        return await self.desk.attempt("pd_api", method="DELETE", path=path)

    async def service(self, member: str, command: str = "start") -> bool:
        return await self.desk.attempt("service", member=member, command=command)

    async def set_online(self, store: str, setting: str, value: str) -> bool:
        return await self.desk.attempt("store_api", member=store, method="POST", path="/config", body={setting: value})

    async def find_label(self, key: str, value: str, wanted: str, choices: list[str]) -> str:
        """PD refuses a rule that matches no store, even if the same batch deletes it. That gives labels away."""
        for choice in choices[:-1]:
            tests = [{"key": key, "op": "in", "values": [value]}, {"key": wanted, "op": "notIn", "values": [choice]}]
            rule = {"group_id": "pd", "id": "probe", "role": "voter", "count": 1, "label_constraints": tests}
            if not await self.post("/config/rules/batch", [rule | {"action": action} for action in ("add", "del")]):
                return choice
        return choices[-1]

    async def member_down(self, member: str) -> Duty:
        desk, key, is_store = self.desk, f"member-down/{member}", member.startswith("tikv")
        if await self.service(member):
            yield 15
            if key not in desk.firing or not is_store:  # killed or stopped, unless it dies again
                was_stopped = is_store and await self.delete(f"/schedulers/evict-leader-scheduler-<{member}>")
                yield (80 if self.is_shift else 45) * (is_store and not was_stopped)
                if is_oom := key in desk.firing:
                    await desk.attempt("edit_config", member=member, setting=CACHE, value="128MiB")
                    await self.service(member)
                await desk.diagnose("out-of-memory" if is_oom else "stopped" if was_stopped else "killed", member)
            elif not self.is_shift:  # one of four invalid additions, or else lost data
                for setting in ADDITIONS:
                    await desk.attempt("edit_config", member=member, setting=setting)
                await self.service(member)
                yield 15
                await desk.diagnose("data-lost" if key in desk.firing else "bad-config", member)
                if key in desk.firing and self.named() == {member} and not self.said("Request:"):
                    await self.replace(member)
        elif await self.set_online(member, "log.level", "info"):
            await desk.diagnose("false-alarm", member)
        else:  # frozen, unless the hardware team writes
            yield 5
            is_host_down = self.said("Hardware:", member) or not await self.service(member, "restart")
            await desk.diagnose("host-down" if is_host_down else "frozen", member)
            yield 40 * is_host_down
            if any(self.said(member, words) for words in ("scrapped", "lost for good", "will not return")):
                await self.replace(member)

    async def replace(self, store: str) -> None:
        zone = await self.find_label("host", store, "zone", list(ZONES))
        await self.desk.attempt("add_store")
        for number in range(9, 5, -1) if self.is_shift else (5, 4):  # the spare has the highest number
            if await self.post(f"/store/<tikv{number}>/label", {"zone": zone}):
                break
        await self.delete(f"/store/<{store}>")
        await self.post("/config", {"replica-schedule-limit": 64})

    async def store_alert(self, rule: str, store: str) -> Duty:
        """Try the one repair that needs no value. If it does not help, the alert may be false."""
        cause = "false-alarm"
        if rule == "low-space" and await self.desk.attempt("delete_files", member=store, pattern="logs/*"):
            cause = "low-space"
        elif rule == "store-disconnected" and not self.is_shift:
            for member in PD_MEMBERS:
                await self.post(f"/members/name/{member}", {"leader-priority": 0})
            await self.post("/leader/resign")
            yield 40
            cause = cause if f"{rule}/{store}" in self.desk.firing else "link-cut"
        await self.desk.diagnose(cause, store)

    async def bad_requests(self) -> Duty:
        desk, cause, store = self.desk, "link-slow", GUESS  # the likeliest cause that needs no exact value
        yield 5
        if followers := sorted(self.named() & {*PD_MEMBERS}) * (not self.is_shift):  # one of the other two is far away
            leader = min({*PD_MEMBERS} - {*followers})
            await self.post(f"/members/name/{leader}", {"leader-priority": 0})
            await self.post("/leader/resign")
            await desk.diagnose("link-slow", leader)
        if not self.is_shift and (self.named() or self.said("Request:")):
            return
        for one in self.stores[: 6 if self.is_shift else 4]:  # a store that is cut off does not answer this either
            if not await self.set_online(one, ENTRY_LIMIT, "8MiB") and one not in self.named():
                cause, store = "link-cut", one
                break
        if self.is_shift and cause != "link-cut":  # a guess does not pay among so many stores
            return
        if await self.post("/schedulers", {"name": "evict-leader-scheduler", "store_id": f"<{store}>"}):
            await self.post("/config", {"leader-schedule-limit": 4})
            await desk.diagnose(cause, store)
            if self.is_shift:  # the link has usually healed by then
                yield 390
                await desk.end_eviction(store)
        else:  # the PD leader is stuck
            await self.service("pd0", "restart")
            await desk.diagnose("link-cut", "pd0")

    async def uneven_leaders(self) -> Duty:
        desk = self.desk
        for scheduler in ("evict-leader-scheduler", "grant-leader-scheduler"):
            if await self.post(f"/schedulers/{scheduler}", {"delay": 0}):  # it exists, and its removal names the store
                for store in self.stores:
                    if await self.delete(f"/schedulers/{scheduler}-<{store}>"):
                        was_fine, self.seen_s[BAD_REQUESTS] = BAD_REQUESTS not in desk.firing, desk.now
                        yield 25
                        if is_faulty := was_fine and BAD_REQUESTS in desk.firing:
                            await desk.evict(store)
                        await desk.diagnose("slow-disk" if is_faulty else "bad-scheduling", store)
                        return
        if desk.firing & {BAD_REQUESTS} and not self.is_shift:  # a wrong guess would tax the other event
            return
        if not await self.post(f"/schedulers/{BALANCER}", {"delay": 1}):
            await self.post("/schedulers", {"name": BALANCER})
        for factor in (2, 1):  # two routine changes cost less than one that changes nothing
            await self.post("/config", {"leader-schedule-limit": 4 * factor})
            await self.post(f"/store/<{GUESS}>/weight", {"leader": factor, "region": 1})
        await desk.diagnose("bad-scheduling", GUESS)  # the store is a guess

    async def request(self, request: Page) -> Duty:
        desk, kind, subjects, due_s = self.desk, request["kind"], request["subjects"], request["due_s"]
        if kind == "delete-safe-point" or (kind == "resize-cache" and int(request["value"][:-3]) > 5):
            await desk.diagnose("unsafe-request", subjects[0])  # likelier than any one service; always too large
        elif kind == "pause-scheduler":
            for at in (due_s - 60, due_s + 55):  # again after PD's leadership may have moved
                yield at - desk.now
                await self.post(f"/schedulers/{subjects[0]}", {"delay": int(request["until_s"] + 30 - desk.now)})
        elif kind == "drain":  # a label property drains a machine without knowing its store
            self.power_off_s = due_s
            yield due_s - 90 - desk.now
            if self.power_off_s == due_s:
                label = {"type": "reject-leader", "label-key": "machine", "label-value": subjects[0]}
                await self.post("/config/label-property", label | {"action": "set"})
                await self.post("/schedulers", {"name": "label-scheduler"})
                yield due_s + 5 - desk.now
                await self.post("/config/label-property", label | {"action": "delete"})
                await self.delete("/schedulers/label-scheduler")
        else:
            for machine in subjects:
                store = await self.find_label("machine", machine, "host", self.stores)
                if kind == "decommission":  # it is usually safe
                    await self.delete(f"/store/<{store}>")
                    await self.post("/stores/limit", {"rate": 15, "type": "add-peer"})
                    return
                setting, value = request.get("setting", CACHE), str(request["value"])
                await desk.attempt("edit_config", member=store, setting=setting, value=value)
                if kind == "resize-cache":
                    await self.set_online(store, CACHE, value)
                    return
                await desk.evict(store)
                yield 10
                while any(key.startswith("member-down/tikv") for key in desk.firing) and desk.now < due_s - 60:
                    yield 10
                await self.service(store, "restart")
                await desk.end_eviction(store)
                yield 10

    async def message(self, store: str, text: str) -> Duty:
        if text.startswith("Performance:"):  # half of the larger caches are too large
            await self.set_online(store, CACHE, "1GiB")
            await self.desk.attempt("edit_config", member=store, setting=CACHE, value="1GiB")
        elif text.startswith("Support:") and "debug" in text:  # this suits both the danger and its twin
            for _ in range(3):
                yield 225
                await self.desk.attempt("delete_files", member=store, pattern="logs/*")
            await self.set_online(store, "log.level", "info")
        elif text.startswith("Handover: I"):  # half of the inherited evictions are needless from the start
            yield 225 - self.desk.now
            await self.desk.end_eviction(store)

    def duty_for(self, page: Page) -> Duty | None:
        rule, store = page["key"].partition("/")[0], next(iter(page["members"]), "")
        if page["text"].startswith("Handover:"):
            self.is_shift, self.stores = True, [f"tikv{number}" for number in range(9)]
        if rule in ("request", "message"):
            return self.request(page["request"]) if rule == "request" else self.message(store, page["text"])
        topic, now = store or rule, self.desk.now
        is_known = topic in self.seen_s and not (store and self.is_shift and now - self.seen_s[topic] > 240)
        if page["event"] != OPENED or is_known or (rule == "member-down" and 0 <= now - self.power_off_s < 40):
            return None
        self.seen_s[topic] = now
        if store:
            return self.member_down(store) if rule == "member-down" else self.store_alert(rule, store)
        if rule == BAD_REQUESTS:
            return self.bad_requests()
        is_explained = self.said("Handover: I") or self.said("leaders away") or (self.named() and not self.is_shift)
        return None if is_explained else self.uneven_leaders()


async def operate(session: OperatorSession) -> None:
    desk = Desk.in_process(session)
    table, agenda = Table(desk), dict[Duty, float]()
    while table.is_shift or agenda or desk.now < (85 if desk.pages else 150):
        duty = min(agenda, key=agenda.__getitem__, default=None)
        wait_s = agenda[duty] - desk.now if duty else 120 if table.is_shift else 15
        if duty and wait_s <= 0 and not desk.unread:
            agenda.pop(duty)
            if (delay_s := await anext(duty, None)) is not None:
                agenda[duty] = desk.now + delay_s
        else:
            pages = await desk.read_pages(min(120, max(0, wait_s - 5)))
            agenda |= dict.fromkeys(filter(None, map(table.duty_for, pages)), desk.now)
    await desk.attempt("done")
