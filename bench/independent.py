"""An independent client for cross-checking Drillyard's outage measurements.

The client runs in its own process and records when each write is acknowledged. It uses grpcio and the tikv-python
message classes, and shares no code with Drillyard. One thread per store sends a write every few milliseconds, and
only the region leader acknowledges it. The client therefore needs no retries, backoff or leader discovery, any of
which could delay noticing a recovery.

Run it as `python bench/independent.py PD_ENDPOINT...`. It writes until stdin is closed, then prints the
acknowledgement times as JSON.
"""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from itertools import pairwise
from types import TracebackType
from typing import Any

WRITE_INTERVAL_S = 0.008
WRITE_TIMEOUT_S = 1.0  # a shorter timeout would make a brief machine stall look like an outage
KEY = b"independent-witness"
OPTIONS = [
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 50),
]
READY, LIMIT_S = "ready", 60.0


class IndependentClient:
    """Context manager that runs the client in a subprocess.

    On exit, `acknowledged` holds the acknowledgement times.
    """

    def __init__(self, pd_endpoints: Sequence[str]) -> None:
        self._command = [sys.executable, __file__, *pd_endpoints]
        self._process: subprocess.Popen[str]
        self.acknowledged: list[float] = []

    def __enter__(self) -> IndependentClient:
        self._process = subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._process.stdout is not None
        told = self._process.stdout.readline().strip()
        if told != READY:
            self._process.kill()
            self._process.wait()
            raise RuntimeError(f"the independent client failed to start: {told!r}")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            told, _ = self._process.communicate("", timeout=LIMIT_S)
        finally:
            self._process.kill()
        self.acknowledged = json.loads(told)

    def longest_gap_s(self, since: float, until: float) -> float:
        """Return the longest gap between acknowledgements that overlaps the period from `since` to `until`."""
        gaps = [b - a for a, b in pairwise(self.acknowledged) if b > since and a < until]
        return max(gaps, default=float("inf"))


def main(pd_endpoints: Sequence[str]) -> None:
    region, addresses = _locate_region(pd_endpoints)
    acknowledged: list[float] = []
    is_over = threading.Event()
    first = threading.Event()

    def write_to(peer: Any, address: str) -> None:
        put, request = _prepare_put(address, region, peer)
        while not is_over.wait(WRITE_INTERVAL_S):
            try:
                answer = put(request, timeout=WRITE_TIMEOUT_S)
            except _rpc_error():
                continue
            if not answer.HasField("region_error") and not answer.error:
                acknowledged.append(time.time())
                first.set()

    threads = [threading.Thread(target=write_to, args=(peer, addresses[peer.store_id])) for peer in region.peers]
    for thread in threads:
        thread.start()
    if first.wait(LIMIT_S):
        print(READY, flush=True)
    sys.stdin.read()
    is_over.set()
    for thread in threads:
        thread.join()
    print(json.dumps(sorted(acknowledged)), flush=True)


def _rpc_error() -> type[Exception]:
    import grpc

    error: type[Exception] = grpc.RpcError
    return error


def _prepare_put(address: str, region: Any, peer: Any) -> tuple[Any, Any]:
    """Return a store's RawPut method and a reusable request for it."""
    import grpc
    from tikv._proto import kvrpcpb_pb2 as kvrpcpb

    channel = grpc.insecure_channel(address, options=OPTIONS)
    put = channel.unary_unary(
        "/tikvpb.Tikv/RawPut",
        request_serializer=kvrpcpb.RawPutRequest.SerializeToString,
        response_deserializer=kvrpcpb.RawPutResponse.FromString,
    )
    context = kvrpcpb.Context(region_id=region.id, region_epoch=region.region_epoch, peer=peer)
    return put, kvrpcpb.RawPutRequest(context=context, key=KEY, value=b"x")


def _locate_region(pd_endpoints: Sequence[str]) -> tuple[Any, dict[int, str]]:
    """Query the PD leader for the test key's region. Return the region and its store addresses by store ID."""
    import grpc
    from tikv._proto import pdpb_pb2 as pdpb

    def call_pd(channel: grpc.Channel, method: str, request: Any, answer: Any) -> Any:
        call = channel.unary_unary(
            f"/pdpb.PD/{method}", request_serializer=type(request).SerializeToString, response_deserializer=answer
        )
        return call(request, timeout=5)

    for endpoint in pd_endpoints:
        try:
            with grpc.insecure_channel(endpoint) as channel:
                members = call_pd(channel, "GetMembers", pdpb.GetMembersRequest(), pdpb.GetMembersResponse.FromString)
                header = pdpb.RequestHeader(cluster_id=members.header.cluster_id)
                wanted = pdpb.GetRegionRequest(header=header, region_key=KEY)
                region = call_pd(channel, "GetRegion", wanted, pdpb.GetRegionResponse.FromString).region
                addresses = {}
                for peer in region.peers:
                    store = pdpb.GetStoreRequest(header=header, store_id=peer.store_id)
                    answer = call_pd(channel, "GetStore", store, pdpb.GetStoreResponse.FromString)
                    addresses[peer.store_id] = answer.store.address
                return region, addresses
        except grpc.RpcError:
            continue
    raise SystemExit("no PD member responded")


if __name__ == "__main__":
    main(sys.argv[1:])
