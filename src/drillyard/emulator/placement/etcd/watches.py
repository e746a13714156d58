"""Tracks the etcd watches on one stream and the events that each has yet to receive.

From its start revision on, a watch receives every change to its keys exactly once and in order. Changes from the same
revision are delivered together. Events are not queued for slow clients. Instead, each watch records its next revision
and catches up from the store's history. A watch that falls behind a compaction is cancelled.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from drillyard.emulator.placement.etcd.requests import to_kv_message
from drillyard.emulator.placement.etcd.store import EtcdRange, EtcdStore, KeyValue
from drillyard.wire import etcdserverpb as pb
from drillyard.wire import mvccpb

NO_WATCH = -1
BATCH_BYTES = 8 << 20  # limit on the total size of the values in one response
EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
_OVERHEAD_BYTES = 32  # encoding overhead per event


class EtcdWatch(Struct):
    number: int
    span: EtcdRange
    next_revision: int
    skips_puts: bool
    skips_deletions: bool
    wants_previous: bool
    wants_progress: bool
    may_split: bool  # whether one revision's events may be split across several messages
    is_quiet: bool = True  # no events sent since the last progress notification

    def matches(self, version: KeyValue) -> bool:
        return version.key in self.span and not (self.skips_deletions if version.is_deletion else self.skips_puts)


class StreamWatches:
    """The etcd watches on one stream. The caller fills in all response header fields except the revision."""

    def __init__(self, max_bytes: int) -> None:
        self._watches: dict[int, EtcdWatch] = {}
        self._next_watch_id = 0
        self._max_bytes = max_bytes

    def __len__(self) -> int:
        return len(self._watches)

    def create(self, store: EtcdStore, request: pb.WatchCreateRequest) -> pb.WatchResponse:
        header = pb.ResponseHeader(revision=store.revision)
        span = EtcdRange.from_request(request.key or b"\0", request.range_end)
        if span.end is not None and span.start >= span.end:
            return _rejection_response(header, EMPTY_RANGE)
        if request.watch_id in self._watches and request.watch_id:
            return _rejection_response(header, DUPLICATE_ID)
        number = request.watch_id or self._allocate_watch_id()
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

    def _allocate_watch_id(self) -> int:
        while self._next_watch_id in self._watches:
            self._next_watch_id += 1
        self._next_watch_id += 1
        return self._next_watch_id - 1

    def cancel(self, store: EtcdStore, number: int) -> pb.WatchResponse | None:
        if self._watches.pop(number, None) is None:
            return None
        return pb.WatchResponse(header=pb.ResponseHeader(revision=store.revision), watch_id=number, canceled=True)

    def pending_responses(self, store: EtcdStore) -> list[pb.WatchResponse] | None:
        """Return the next responses for one lagging watch, or None if all watches are up to date.

        The list is empty if none of the new changes match that watch.
        """
        watch = next((each for each in self._watches.values() if each.next_revision <= store.revision), None)
        if watch is None:
            return None
        del self._watches[watch.number]
        if watch.next_revision < store.compacted:
            header = pb.ResponseHeader()
            return [
                pb.WatchResponse(header=header, watch_id=watch.number, canceled=True, compact_revision=store.compacted)
            ]
        self._watches[watch.number] = watch  # reinsert at the end, so that watches are served round-robin
        return self._next_responses(store, watch)

    def is_behind(self, store: EtcdStore) -> bool:
        return any(watch.next_revision <= store.revision for watch in self._watches.values())

    def _next_responses(self, store: EtcdStore, watch: EtcdWatch) -> list[pb.WatchResponse]:
        versions = _truncate_batch(store.changes_since(watch.next_revision))
        watch.next_revision = versions[-1].mod_revision + 1 if versions else store.revision + 1
        events = [_build_event(store, watch, version) for version in versions if watch.matches(version)]
        if not events:
            return []
        watch.is_quiet = False
        parts = _split_events(events, self._max_bytes) if watch.may_split else [events]
        header = pb.ResponseHeader(revision=store.revision)
        return [
            pb.WatchResponse(header=header, watch_id=watch.number, events=part, fragment=part is not parts[-1])
            for part in parts
        ]

    def progress_notification(self, store: EtcdStore) -> pb.WatchResponse | None:
        """Return a progress notification for the whole stream, or None if it has no watches or any watch is lagging."""
        if not self._watches or self.is_behind(store):
            return None
        return pb.WatchResponse(header=pb.ResponseHeader(revision=store.revision), watch_id=NO_WATCH)

    def periodic_progress(self, store: EtcdStore) -> list[pb.WatchResponse]:
        """Return a progress notification for each idle watch that has requested such notifications.

        A watch is idle if it has had no events since the last call.
        """
        answers = []
        for watch in self._watches.values():
            if watch.wants_progress and watch.is_quiet and watch.next_revision > store.revision:
                header = pb.ResponseHeader(revision=store.revision)
                answers.append(pb.WatchResponse(header=header, watch_id=watch.number))
            watch.is_quiet = True
        return answers


def _rejection_response(header: pb.ResponseHeader, reason: str) -> pb.WatchResponse:
    return pb.WatchResponse(header=header, watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=reason)


def _split_events(events: list[mvccpb.Event], max_bytes: int) -> list[list[mvccpb.Event]]:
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


def _truncate_batch(versions: Sequence[KeyValue]) -> Sequence[KeyValue]:
    """Truncate `versions` to the whole revisions that fit in `BATCH_BYTES`, keeping at least one revision."""
    size, end = 0, 0
    for place, version in enumerate(versions):
        if place and version.mod_revision != versions[place - 1].mod_revision:
            end = place
        size += len(version.value)
        if end and size > BATCH_BYTES:
            return versions[:end]
    return versions


def _build_event(store: EtcdStore, watch: EtcdWatch, version: KeyValue) -> mvccpb.Event:
    event = mvccpb.Event(
        type=mvccpb.Event.DELETE if version.is_deletion else mvccpb.Event.PUT, kv=to_kv_message(version)
    )
    if watch.wants_previous and (previous := store.previous_version(version)) is not None:
        event.prev_kv.CopyFrom(to_kv_message(previous))
    return event
