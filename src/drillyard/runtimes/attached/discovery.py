"""Parse PD's responses into a member list, and decide which members are down.

The parsers raise CallFailed if a response is malformed.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from drillyard.clients import calls, response_parsing
from drillyard.clients.calls import CallFailed
from drillyard.model.deployment import TiFlashStore
from drillyard.model.member import EMULATED, REAL, DeployedMember, EndedBy, Exit
from drillyard.model.observation import EMULATOR_MARK, SILENT_STATES, ObservedStore, ProbeFailure
from drillyard.model.topology import Role, safe_name
from drillyard.runtimes.attached.addresses import is_address
from drillyard.runtimes.attached.plans import KnownMember

# A store's status address is unusable with these hosts, because they point to this machine instead of the store.
_UNADVERTISED = re.compile(r"|0\.0\.0\.0|\[::1?\]|127\.0\.0\.1|localhost")
STATUS_PORT = "20180"


@dataclass(frozen=True, slots=True)
class MemberListing:
    """The cluster as reported by PD. While PD is unreachable, only `members` is filled in."""

    members: tuple[KnownMember, ...]
    stores: Mapping[str, ObservedStore] = field(default_factory=dict)  # keyed by member name
    started_at: Mapping[str, float] = field(default_factory=dict)
    tiflash: tuple[TiFlashStore, ...] = ()
    deploy_paths: Mapping[str, str] = field(default_factory=dict)


def parse_cluster_id(members: Any) -> int:
    """Return the cluster ID from PD's /members response."""
    return response_parsing.as_int(response_parsing.required_field(members, "header", "cluster_id"))


def parse_listing(members: Any, stores: Any) -> MemberListing:
    """Parse PD's /members and /stores responses, skipping replaced stores and PDs that have never started."""
    pds = [
        (_parse_pd(one), one)
        for one in response_parsing.as_list(response_parsing.required_field(members, "members"))
        if response_parsing.optional_field(one, "client_urls")
    ]
    entries = {
        response_parsing.parse_store(entry): entry
        for entry in response_parsing.as_list(response_parsing.required_field(stores, "stores"))
    }
    newest = {store.address: store for store in sorted(entries, key=lambda one: one.store_id) if not store.is_tombstone}
    current = sorted(newest.values(), key=lambda one: one.store_id)
    metas = {store: entries[store]["store"] for store in current if not store.is_tiflash}
    described = {pd.name: entry for pd, entry in pds} | {store.name: meta for store, meta in metas.items()}
    return MemberListing(
        (
            *sorted((pd for pd, _ in pds), key=lambda one: one.name),
            *(_parse_store(store, meta) for store, meta in metas.items()),
        ),
        {store.name: store for store in metas},
        {store.name: response_parsing.as_int(meta.get("start_timestamp", 0)) for store, meta in metas.items()},
        tuple(
            TiFlashStore(store.name, store.address, store.state, store.version) for store in current if store.is_tiflash
        ),
        {name: str(entry.get("deploy_path", "")) for name, entry in described.items()},
    )


def _parse_pd(entry: Any) -> KnownMember:
    urls = {"client": entry["client_urls"], "peer": entry.get("peer_urls")}
    addresses = {
        name: calls.strip_scheme(str(response_parsing.as_list(listed)[0])) for name, listed in urls.items() if listed
    }
    return _validate_addresses(
        KnownMember(
            safe_name(str(response_parsing.required_field(entry, "name"))),
            Role.PD,
            _server_kind(entry.get("git_hash")),
            addresses,
        )
    )


def _parse_store(store: ObservedStore, meta: Any) -> KnownMember:
    host, _, port = str(meta.get("status_address", "")).rpartition(":")
    if _UNADVERTISED.fullmatch(host):
        host = store.address.rpartition(":")[0]
    addresses = {"client": store.address, "status": f"{host}:{port or STATUS_PORT}"}
    return _validate_addresses(KnownMember(store.name, Role.TIKV, _server_kind(store.git_hash), addresses))


def _validate_addresses(member: KnownMember) -> KnownMember:
    for address in member.addresses.values():
        if not is_address(address):
            raise CallFailed(
                calls.MALFORMED,
                f"PD reports the address {address!r:.70} for {member.name!r:.70}, but HOST:PORT was expected",
            )
    return member


def _server_kind(git_hash: object) -> str:
    return EMULATED if str(git_hash).startswith(EMULATOR_MARK) else REAL


def down_reason(failure: ProbeFailure | None, store: ObservedStore | None, is_healthy: bool | None) -> str:
    """Return the reason why a member is considered down, or "" if it is considered running.

    `failure` is the error from connecting to the member, if any. For a PD member, `is_healthy` is the health that the
    PD leader reports. If the cluster can reach a member but this machine cannot, the member counts as running.
    """
    if failure is None:
        return ""
    if store is not None and (failure.kind == calls.REFUSED or store.state in SILENT_STATES):
        return f"{failure.text}; PD {'lists' if store.state in SILENT_STATES else 'still lists'} it as {store.state}"
    return failure.text if failure.kind == calls.REFUSED or is_healthy is False else ""


def build_member(
    known: KnownMember,
    started_at: float | None,
    why: str,
    now: float,
    unreachable: tuple[str, ...],
    before: DeployedMember | None,
    deploy_path: str = "",
) -> DeployedMember:
    """Return a member's state. `why` says why it is down, if it is, and `before` is its state at the previous check."""
    down_since, recovered_at = (before.ended_at, before.recovered_at) if before else (0.0, 0.0)
    if down_since and not why:
        recovered_at = now
    return DeployedMember(
        name=known.name,
        role=known.role,
        kind=known.kind,
        running=not why,
        exit=Exit(None, None, False, down_since or now, by=EndedBy.UNREACHED, error=why) if why else None,
        started_at=started_at or None,
        addresses=known.addresses,
        is_attached=True,
        unreachable=unreachable,
        recovered_at=recovered_at,
        deploy_path=deploy_path or (before.deploy_path if before else ""),
    )
