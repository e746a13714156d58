"""The watches of one stream: which changes each still has to be sent.

Rules: a watch sees every change of its keys once, in order, from its start revision on; changes of one revision come
together. Nothing is queued for a slow client: each watch remembers up to where it was sent, and what it has missed is
read from the store's history. One that falls behind a compaction ends.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from drillyard.emulator.placement.etcd.requests import pack
from drillyard.emulator.placement.etcd.store import EtcdRange, EtcdStore, KeyValue
from drillyard.wire import etcdserverpb as pb
from drillyard.wire import mvccpb

NO_WATCH = -1
BATCH_BYTES = 8 << 20  # of the values in one response
EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
_OVERHEAD_BYTES = 32  # of an event in a message


class EtcdWatch(Struct):
    number: int
    span: EtcdRange
    next_revision: int
    skips_puts: bool
    skips_deletions: bool
    wants_previous: bool
    wants_progress: bool
    may_split: bool  # the changes of one revision over several messages
    is_quiet: bool = True  # sent nothing since progress was last reported

    def wants(self, version: KeyValue) -> bool:
        return version.key in self.span and not (self.skips_deletions if version.is_deletion else self.skips_puts)


class Watches:
    """Answers carry the revision in their header; who sends them fills in the rest."""

    def __init__(self, max_bytes: int) -> None:
        self._watches: dict[int, EtcdWatch] = {}
        self._next_number = 0
        self._max_bytes = max_bytes

    def __len__(self) -> int:
        return len(self._watches)

    def create(self, store: EtcdStore, request: pb.WatchCreateRequest) -> pb.WatchResponse:
        header = pb.ResponseHeader(revision=store.revision)
        span = EtcdRange.of(request.key or b"\0", request.range_end)
        if span.end is not None and span.start >= span.end:
            return _refused(header, EMPTY_RANGE)
        if request.watch_id in self._watches and request.watch_id:
            return _refused(header, DUPLICATE_ID)
        number = request.watch_id or self._free_number()
        self._watches[number] = EtcdWatch(
            number,
            span,
            request.start_revision if request.start_revision > 0 else store.revision + 1,
            skips_puts=pb.WatchCreateRequest.NOPUT in request.filters,
            skips_deletions=pb.WatchCreateRequest.NODELETE in request.filters,
            wants_previous=request.prev_kv,
            wants_progress=request.progress_notify,
            may_split=request.fragment,
        )
        return pb.WatchResponse(header=header, watch_id=number, created=True)

    def _free_number(self) -> int:
        while self._next_number in self._watches:
            self._next_number += 1
        self._next_number += 1
        return self._next_number - 1

    def cancel(self, store: EtcdStore, number: int) -> pb.WatchResponse | None:
        if self._watches.pop(number, None) is None:
            return None
        return pb.WatchResponse(header=pb.ResponseHeader(revision=store.revision), watch_id=number, canceled=True)

    def pending_responses(self, store: EtcdStore) -> list[pb.WatchResponse] | None:
        """The responses for one watch that is behind, perhaps none; None if no watch is behind."""
        watch = next((each for each in self._watches.values() if each.next_revision <= store.revision), None)
        if watch is None:
            return None
        del self._watches[watch.number]
        if watch.next_revision < store.compacted:
            header = pb.ResponseHeader()
            return [
                pb.WatchResponse(header=header, watch_id=watch.number, canceled=True, compact_revision=store.compacted)
            ]
        self._watches[watch.number] = watch  # as the last, so that each has its turn
        return self._changes(store, watch)

    def is_behind(self, store: EtcdStore) -> bool:
        return any(watch.next_revision <= store.revision for watch in self._watches.values())

    def _changes(self, store: EtcdStore, watch: EtcdWatch) -> list[pb.WatchResponse]:
        versions = _first_revisions(store.changes(watch.next_revision))
        watch.next_revision = versions[-1].mod_revision + 1 if versions else store.revision + 1
        events = [_event(store, watch, version) for version in versions if watch.wants(version)]
        if not events:
            return []
        watch.is_quiet = False
        parts = _split(events, self._max_bytes) if watch.may_split else [events]
        header = pb.ResponseHeader(revision=store.revision)
        return [
            pb.WatchResponse(header=header, watch_id=watch.number, events=part, fragment=part is not parts[-1])
            for part in parts
        ]

    def progress(self, store: EtcdStore) -> pb.WatchResponse | None:
        """An answer for the whole stream, that all its watches have been sent what there is; None if they have not."""
        if not self._watches or self.is_behind(store):
            return None
        return pb.WatchResponse(header=pb.ResponseHeader(revision=store.revision), watch_id=NO_WATCH)

    def periodic_progress(self, store: EtcdStore) -> list[pb.WatchResponse]:
        """For the watches that asked for it and were sent nothing since the last time."""
        answers = []
        for watch in self._watches.values():
            if watch.wants_progress and watch.is_quiet and watch.next_revision > store.revision:
                header = pb.ResponseHeader(revision=store.revision)
                answers.append(pb.WatchResponse(header=header, watch_id=watch.number))
            watch.is_quiet = True
        return answers


def _refused(header: pb.ResponseHeader, reason: str) -> pb.WatchResponse:
    return pb.WatchResponse(header=header, watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=reason)


def _split(events: list[mvccpb.Event], max_bytes: int) -> list[list[mvccpb.Event]]:
    parts: list[list[mvccpb.Event]] = [[]]
    size = 0
    for event in events:
        length = event.ByteSize() + _OVERHEAD_BYTES
        if parts[-1] and size + length > max_bytes:
            parts.append([])
            size = 0
        parts[-1].append(event)
        size += length
    return parts


def _first_revisions(versions: Sequence[KeyValue]) -> Sequence[KeyValue]:
    """Whole revisions, and no further one beyond `BATCH_BYTES`."""
    size, end = 0, 0
    for place, version in enumerate(versions):
        if place and version.mod_revision != versions[place - 1].mod_revision:
            end = place
        size += len(version.value)
        if end and size > BATCH_BYTES:
            return versions[:end]
    return versions


def _event(store: EtcdStore, watch: EtcdWatch, version: KeyValue) -> mvccpb.Event:
    event = mvccpb.Event(type=mvccpb.Event.DELETE if version.is_deletion else mvccpb.Event.PUT, kv=pack(version))
    if watch.wants_previous and (previous := store.before(version)) is not None:
        event.prev_kv.CopyFrom(pack(previous))
    return event
