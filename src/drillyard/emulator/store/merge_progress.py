"""Commit or roll back the merges whose source region is on this store. See `merging` for the protocol."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from drillyard.emulator.store import proposals
from drillyard.emulator.store.hibernation import HibernationManager
from drillyard.emulator.store.merging import MergeStatus, merge_status
from drillyard.emulator.store.replica import Replica, live_replicas


class MergeProgress:
    def __init__(
        self,
        replicas: Mapping[int, Replica],
        hibernation: HibernationManager,
        touched: dict[int, None],
        random_below: Callable[[int], int],
    ) -> None:
        self._replicas = replicas
        self._hibernation = hibernation
        self._touched = touched
        self._random_below = random_below

    def advance(self, source: Replica) -> None:
        """Try to commit or roll back a merge, depending on the state of this store's replica of the target region."""
        merging = source.merging
        if merging is None or source.is_destroyed or source.is_installing:
            return
        status = merge_status(source.region.id, merging, (replica.region for replica in live_replicas(self._replicas)))
        if status is MergeStatus.OPEN:
            target = self._replicas[merging.target.id]
            if not target.is_installing:
                if target.is_leader:
                    self._hibernation.wake(target, has_work=True)
                proposals.propose_commit_merge(target, source)
                self._touched[target.region.id] = None
        elif status is MergeStatus.VOID:
            proposals.propose_rollback_merge(source)
            self._touched[source.region.id] = None
        elif source.is_leader:
            self._transfer_to_other_peer(source)

    def resume_target(self, source: Replica, is_new: bool) -> None:
        """Unblock a merge's target replica, which may be waiting for the source replica to apply PrepareMerge.

        If the merge has just started (`is_new`), also try to finish the merge now instead of on a later tick.
        """
        assert source.merging is not None
        if is_new:
            self.advance(source)
        target = self._replicas.get(source.merging.target.id)
        if target is not None:
            target.resume_applying()
            self._touched[target.region.id] = None

    def _transfer_to_other_peer(self, source: Replica) -> None:
        """Periodically transfer leadership of a merge's source region to another peer.

        This store cannot learn the outcome of the merge if its replica of the target region has been removed or is
        far behind. Another peer's store may know the outcome.
        """
        if source.watch.ticks % (source.settings.merge_check_ticks * source.settings.raft.election_ticks):
            return
        others = [
            peer for peer in source.region.peers if peer.id != source.me.id and peer.id in source.active_peer_ids()
        ]
        if others:
            proposals.transfer_leader(source, others[self._random_below(len(others))])
