"""The health feedback that a store sends to its clients."""

from __future__ import annotations

import asyncio
import contextlib

from tikv_cluster import Cluster

from drillyard.wire import tikvpb
from drillyard.wire.rpc import Channel
from drillyard.wire.services import TIKV


def test_each_message_that_answers_a_request_for_health_carries_it(cluster: Cluster) -> None:
    async def ask() -> list[tikvpb.BatchCommandsResponse]:
        answers = []
        with contextlib.closing(Channel("127.0.0.1", cluster.members[0].port)) as channel:
            async with asyncio.timeout(30), channel.open(TIKV.BatchCommands) as stream:
                for number in range(3):
                    await stream.send(
                        tikvpb.BatchCommandsRequest(requests=[{"get_health_feedback": {}}], request_ids=[number])
                    )
                    answers.append(await stream.recv())
        return answers

    answers = asyncio.run(ask())
    assert all(each.health_feedback == each.responses[0].get_health_feedback.health_feedback for each in answers)
    first, second, third = (each.health_feedback.feedback_seq_no for each in answers)
    assert 0 < first < second < third
