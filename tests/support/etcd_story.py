"""Replays the etcd requests in etcd_story.txt and normalises the responses for comparison.

Revisions are renumbered in order of first appearance, because PD also writes keys of its own. Fields that only
identify the responding member are dropped.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from google.protobuf import json_format, text_format

from drillyard.wire import etcdserverpb_services as services
from drillyard.wire.rpc import Channel, RpcError

REVISIONS = {"create_revision", "mod_revision", "revision", "compact_revision"}
LEFT_OUT = {"cluster_id", "member_id", "raft_term"}

STORY = Path(__file__).with_name("etcd_story.txt")


def read() -> list[tuple[str, str]]:
    """Return the (request, recorded response) pairs."""
    lines = [line for line in STORY.read_text().splitlines() if not line.startswith("#")]
    return [(request, answer.strip()) for request, answer in zip(lines[::2], lines[1::2], strict=True)]


async def tell(port: int) -> list[tuple[str, str]]:
    """Replay the requests against a PD that has no user keys, and return (request, response) pairs."""
    channel = Channel("127.0.0.1", port)
    try:
        return await Teller(channel).tell()
    finally:
        channel.close()


def unlike(told: list[tuple[str, str]]) -> list[str]:
    """Describe each response that differs from the recording."""
    return [
        f"{request}\n  actual   {answer}\n  expected {wanted}"
        for (request, answer), (_, wanted) in zip(told, read(), strict=True)
        if answer != wanted
    ]


class Teller:
    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._revisions: dict[str, str] = {}  # actual revision -> placeholder
        self._modified: dict[str, int] = {}  # key -> first mod_revision seen

    async def tell(self) -> list[tuple[str, str]]:
        return [(request, await self._answer(request)) for request, _ in read()]

    async def _answer(self, line: str) -> str:
        path, _, fields = line.partition(" ")
        service, name = path.split("/")
        method = getattr(getattr(services, service.upper()), name)
        text = re.sub(r"@([\w/]+)", lambda found: str(self._modified[found[1]]), fields)
        request = text_format.Parse(text, method.request())
        try:
            if name == "Watch":
                answers = await self._listen(method, request)
            elif name == "LeaseKeepAlive":
                async with self._channel.open(method) as stream:
                    await stream.send(request)
                    answers = [await stream.recv()]
            else:
                answers = [await self._channel.unary(method, request, timeout_s=10)]
        except RpcError as error:
            return f"{error.status.name} {error.message}"
        if name == "LeaseTimeToLive" and answers[0].TTL > 40:
            answers[0].TTL = 59  # the remaining TTL depends on timing
        if fields.startswith("key") and name == "Put":
            self._modified.setdefault(request.key.decode(), answers[0].header.revision)
        told = [json_format.MessageToDict(each, preserving_proto_field_name=True) for each in answers]
        return " | ".join(str(self._plain(each)) for each in told)

    async def _listen(self, method: Any, request: Any) -> list[Any]:
        """Collect watch responses up to the progress notification, which follows all pending events."""
        async with self._channel.open(method) as stream:
            await stream.send(request)
            answers = [await stream.recv()]
            if answers[0].canceled:
                return answers
            while True:
                await stream.send(method.request(progress_request={}))
                answer = await stream.recv()
                if answer.watch_id == -1 or answer.canceled or not answer.events:
                    return [*answers, answer]
                answers.append(answer)

    def _plain(self, value: Any, name: str = "") -> Any:
        if isinstance(value, dict):
            return {key: self._plain(each, key) for key, each in value.items() if key not in LEFT_OUT}
        if isinstance(value, list):
            return [self._plain(each, name) for each in (sorted(value) if name == "keys" else value)]
        if name in REVISIONS:
            return self._revisions.setdefault(value, f"r{len(self._revisions)}")
        return value
