"""Helpers for the PD services that store their data in etcd."""

from __future__ import annotations

from typing import Any, NoReturn

from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.proposals import ProposalForwarder, ProposalTimeout
from drillyard.emulator.placement.etcd.errors import EtcdError, EtcdErrorCode
from drillyard.emulator.placement.etcd.store import EtcdStore
from drillyard.wire import drillpb
from drillyard.wire.rpc import RpcError, Status


class EtcdAccess:
    """Provides linearizable reads and writes of etcd keys on any member."""

    def __init__(self, member: PdMember, proposals: ProposalForwarder) -> None:
        self._member = member
        self._proposals = proposals

    @property
    def store(self) -> EtcdStore:
        return self._member.consensus.cluster.etcd.store

    async def catch_up(self) -> EtcdStore:
        try:
            await self._proposals.catch_up()
        except ProposalTimeout:
            raise_etcd_error(EtcdErrorCode.TIMEOUT)
        return self.store

    async def submit(self, command: drillpb.EtcdCommand) -> Any:
        """Submit a command and return its response. etcd errors are raised as `RpcError` with etcd's status code."""
        try:
            outcome = await self._proposals.submit(drillpb.PdCommand(etcd=command))
        except ProposalTimeout as error:
            raise_etcd_error(EtcdErrorCode.LEADER_FAILED if error.was_sent else EtcdErrorCode.TIMEOUT)
        if isinstance(outcome.answer, EtcdError):
            raise_etcd_error(outcome.answer.fault)
        return outcome.answer


def raise_etcd_error(fault: EtcdErrorCode) -> NoReturn:
    code, text = fault.value
    raise RpcError(Status(code), text)


def wrap_etcd_error(message: str) -> RpcError:
    """Wrap an etcd error message as PD's own methods do, with status UNKNOWN instead of the original code."""
    return RpcError(Status.UNKNOWN, message)


def call_etcd(check: Any, *arguments: Any) -> Any:
    """Call a `placement.etcd` function and return its result, converting `EtcdError` to `RpcError`."""
    try:
        return check(*arguments)
    except EtcdError as error:
        raise_etcd_error(error.fault)


def prefix_range_end(prefix: bytes) -> bytes:
    """Return the etcd `range_end` that selects all keys with the given prefix."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else b"\0"
