"""etcd API errors. Codes and messages must match etcd exactly, because client libraries compare the text."""

from __future__ import annotations

from enum import Enum


class EtcdErrorCode(Enum):
    """An etcd error as (gRPC status code, message)."""

    EMPTY_KEY = (3, "etcdserver: key is not provided")
    KEY_NOT_FOUND = (3, "etcdserver: key not found")
    VALUE_PROVIDED = (3, "etcdserver: value is provided")
    LEASE_PROVIDED = (3, "etcdserver: lease is provided")
    TOO_MANY_OPERATIONS = (3, "etcdserver: too many operations in txn request")
    DUPLICATE_KEY = (3, "etcdserver: duplicate key given in txn request")
    TOO_LARGE = (3, "etcdserver: request is too large")
    COMPACTED = (11, "etcdserver: mvcc: required revision has been compacted")
    FUTURE_REVISION = (11, "etcdserver: mvcc: required revision is a future revision")
    NO_SPACE = (8, "etcdserver: mvcc: database space exceeded")
    LEASE_NOT_FOUND = (5, "etcdserver: requested lease not found")
    LEASE_EXISTS = (9, "etcdserver: lease already exists")
    LEASE_TOO_LONG = (11, "etcdserver: too large lease TTL")
    NO_LEADER = (14, "etcdserver: no leader")
    TIMEOUT = (14, "etcdserver: request timed out")
    LEADER_FAILED = (14, "etcdserver: request timed out, possibly due to previous leader failure")
    BAD_TRANSFEREE = (9, "etcdserver: bad leader transferee")
    NOT_LEADER = (9, "etcdserver: not leader")
    AUTH_NOT_ENABLED = (9, "etcdserver: authentication is not enabled")


NO_SPACE = EtcdErrorCode.NO_SPACE.value[1]


class EtcdError(Exception):
    def __init__(self, fault: EtcdErrorCode) -> None:
        super().__init__(fault.value[1])
        self.fault = fault
