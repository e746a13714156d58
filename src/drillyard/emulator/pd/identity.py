"""Determines a PD member's identity at startup.

A member either founds a new cluster, joins a running cluster, or restarts from its data directory.

As in real PD, a founding member's ID is derived from its peer URL and the cluster token, so all founders know each
other's IDs in advance. A joining member gets a random ID, so a removed member never returns under its old ID. The ID
is persisted before any other member is contacted.

On a restart, the data directory takes precedence over the flags. A founder whose flags contradict it exits with an
error. `--join` is ignored once the member has joined, and `--initial-cluster` is ignored once `--force-new-cluster`
has been used.

To join, a member looks up the leader through any existing member and sends the leader a join request. The request can
safely be repeated after a crash.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Sequence

from google.protobuf.message import DecodeError

from drillyard.emulator.host import flags, standard_host
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.member import FatalServerError
from drillyard.emulator.host.raft_codec import MalformedRecord
from drillyard.emulator.host.storage import Batch, Storage
from drillyard.emulator.pd.member import PdMemberIdentity, split_url
from drillyard.emulator.placement.config import PdOptions
from drillyard.emulator.placement.membership import SAME_NAME
from drillyard.emulator.version import EMULATED_VERSION, GIT_HASH
from drillyard.system import environment
from drillyard.wire import drillpb, pdpb
from drillyard.wire.rpc import Channel, RpcError
from drillyard.wire.services import MEMBERS, PD

IDENTITY_KEY = b"pd/identity"
JOIN_TIMEOUT_S = 10.0  # same timeout as real PD
RPC_TIMEOUT_S = 2.0
RETRY_S = 0.1


def check_url(flag: str, url: str) -> None:
    scheme, separator, address = url.partition("://")
    if not separator or scheme not in ("http", "https") or "," in url:
        flags.raise_bad_flag(f"{flag} {url!r} is invalid", "use a single URL such as http://127.0.0.1:2379")
    try:
        flags.parse_address(address.rstrip("/"))
    except ValueError as error:
        flags.raise_bad_flag(f"{flag} {url!r} is invalid", str(error))


def parse_initial_cluster(text: str) -> dict[str, str]:
    """Parse `--initial-cluster` into an ordered mapping from member name to peer URL."""
    members: dict[str, str] = {}
    for part in text.split(","):
        name, equals, url = part.strip().partition("=")
        if not equals or not name:
            flags.raise_bad_flag(
                f"--initial-cluster {text!r} is invalid", "use the format pd0=http://127.0.0.1:2380,pd1=..."
            )
        check_url("--initial-cluster", url)
        if name in members or url in members.values():
            flags.raise_bad_flag(
                f"--initial-cluster lists {part.strip()} twice", "give each member a unique name and URL"
            )
        members[name] = url
    return members


def derive_member_id(peer_url: str, token: str) -> int:
    """Derive a member ID as real PD does, from the first 8 bytes of the SHA-1 of the peer URL and token."""
    digest = hashlib.sha1(f"{peer_url}{token}".encode(), usedforsecurity=False).digest()
    return int.from_bytes(digest[:8], "big")


def derive_group_id(member_ids: Sequence[int]) -> int:
    text = b"".join(member_id.to_bytes(8, "big") for member_id in sorted(member_ids))
    return int.from_bytes(hashlib.sha1(text, usedforsecurity=False).digest()[:8], "big")


async def resolve_identity(options: PdOptions, storage: Storage, log: Logger) -> PdMemberIdentity:
    """Load or create this member's identity. A new member started with `--join` joins the cluster first."""
    kept = _load_identity(storage)
    if kept is not None and not kept.has_asked:
        if options.force_new_cluster and not kept.was_forced:
            kept.was_forced = True
            _persist_identity(storage, kept)
        if kept.joined_to or options.join or kept.was_forced:
            return _identity_from_record(options, kept)
        return _founder_identity(options, kept)
    if options.join:
        return await _join_cluster(options, storage, log, kept or _create_join_record(options, storage))
    return _founder_identity(options, _create_founder_record(options, storage))


def _load_identity(storage: Storage) -> drillpb.PdIdentity | None:
    record = storage.get(IDENTITY_KEY)
    if record is None:
        return None
    try:
        return drillpb.PdIdentity.FromString(record)
    except DecodeError as error:
        raise MalformedRecord("cannot decode the member identity record") from error


def _persist_identity(storage: Storage, record: drillpb.PdIdentity) -> drillpb.PdIdentity:
    batch = Batch()
    batch.put(IDENTITY_KEY, record.SerializeToString())
    storage.write(batch)
    storage.sync()
    return record


# ---- founding members ----


def _founding_members(options: PdOptions) -> dict[int, drillpb.PdMember]:
    token = options.initial_cluster_token
    return {
        derive_member_id(url, token): drillpb.PdMember(id=derive_member_id(url, token), name=name, peer_urls=[url])
        for name, url in parse_initial_cluster(options.initial_cluster).items()
    }


def _own_id(options: PdOptions) -> int:
    return next(member_id for member_id, record in _founding_members(options).items() if record.name == options.name)


def _create_founder_record(options: PdOptions, storage: Storage) -> drillpb.PdIdentity:
    founders = _founding_members(options)
    record = drillpb.PdIdentity(
        member_id=_own_id(options),
        name=options.name,
        incarnation=environment.random().getrandbits(63),
        group_id=derive_group_id(tuple(founders)),
        first_members={each.name: member_id for member_id, each in founders.items()},
    )
    return _persist_identity(storage, record)


def _founder_identity(options: PdOptions, kept: drillpb.PdIdentity) -> PdMemberIdentity:
    """Return a founding member's identity, after checking that its flags match the persisted record."""
    founders, own_id = _founding_members(options), _own_id(options)
    if (kept.member_id, kept.group_id) != (own_id, derive_group_id(tuple(founders))):
        members = ", ".join(sorted(kept.first_members))
        raise FatalServerError(
            f"{options.data_dir} belongs to member {kept.name} ({kept.member_id}) in cluster [{members}], but the "
            f"flags specify {options.name} ({own_id}) in [{', '.join(founder.name for founder in founders.values())}]",
            "use the member's original --name, --initial-cluster and peer URLs, or an empty --data-dir",
        )
    return PdMemberIdentity(_build_member_record(options, kept), kept.group_id, founders)


# ---- joining members ----


def _identity_from_record(options: PdOptions, kept: drillpb.PdIdentity) -> PdMemberIdentity:
    """Build an existing member's identity from its persisted record. Only the URLs come from the flags."""
    if kept.name != options.name:
        raise FatalServerError(
            f"{options.data_dir} belongs to member {kept.name}, but --name is {options.name}",
            "use the member's original --name, or an empty --data-dir",
        )
    first = sorted(kept.first_members.items())
    founders = {member_id: drillpb.PdMember(id=member_id, name=name) for name, member_id in first}
    return PdMemberIdentity(
        _build_member_record(options, kept), kept.group_id, founders, {each.id: each for each in kept.joined_to}
    )


def _create_join_record(options: PdOptions, storage: Storage) -> drillpb.PdIdentity:
    incarnation = environment.random().getrandbits(63)
    member_id = derive_member_id(
        options.advertise_peer_urls, f"{options.initial_cluster_token}{environment.now_ns()}{incarnation}"
    )
    record = drillpb.PdIdentity(member_id=member_id, name=options.name, incarnation=incarnation, has_asked=True)
    return _persist_identity(storage, record)


async def _join_cluster(
    options: PdOptions, storage: Storage, log: Logger, draft: drillpb.PdIdentity
) -> PdMemberIdentity:
    endpoints = options.join.split(",")
    if options.advertise_client_urls in endpoints:
        raise FatalServerError("join self is forbidden", "point --join at another member of the running cluster")
    if draft.name != options.name:
        raise FatalServerError(
            f"{options.data_dir} holds an unfinished attempt to join as {draft.name}, but --name is {options.name}",
            "use the member's original --name, or an empty --data-dir",
        )
    request = drillpb.JoinRequest(member=_build_member_record(options, draft))
    log.info("joining a cluster", endpoints=options.join, member_id=draft.member_id)
    answer = await _join_via_leader(endpoints, request)
    if answer.refusal:
        fix = (
            "restore the member's data directory, or use a different --name"
            if answer.refusal == SAME_NAME
            else _JOIN_HINT
        )
        raise FatalServerError(answer.refusal, fix)
    record = drillpb.PdIdentity(
        member_id=draft.member_id,
        name=draft.name,
        incarnation=draft.incarnation,
        group_id=answer.group_id,
        first_members={founder.name: founder.id for founder in answer.founders},
        joined_to=answer.members,
    )
    return _identity_from_record(options, _persist_identity(storage, record))


_JOIN_HINT = "check that PD's /members and /health APIs show every member as healthy, then restart this member"


async def _join_via_leader(endpoints: Sequence[str], request: drillpb.JoinRequest) -> drillpb.JoinResponse:
    """Find the leader and send it the join request. Raises `FatalServerError` if no leader responds in time."""
    loop = asyncio.get_running_loop()
    deadline, last_error = loop.time() + JOIN_TIMEOUT_S, "no member reported a leader"
    while loop.time() < deadline:
        leaders = [await _query_leader_url(endpoint) for endpoint in endpoints]
        for url in dict.fromkeys(url for url in leaders if url):
            try:
                return await _send_join_request(url, request)
            except RpcError as error:
                last_error = str(error)
        await asyncio.sleep(RETRY_S)
    raise FatalServerError(
        f"cannot join the cluster at {','.join(endpoints)}: context deadline exceeded ({last_error})",
        "set --join to the client URLs of running members that have a leader",
    )


async def _query_leader_url(endpoint: str) -> str:
    """Query an endpoint for the leader's client URL. Return "" if the query fails or there is no leader."""
    channel = Channel(*split_url(endpoint))
    try:
        answer = await channel.unary(PD.GetMembers, pdpb.GetMembersRequest(), timeout_s=RPC_TIMEOUT_S)
    except RpcError:
        return ""
    finally:
        channel.close()
    return answer.leader.client_urls[0] if answer.leader.client_urls else ""


async def _send_join_request(url: str, request: drillpb.JoinRequest) -> drillpb.JoinResponse:
    channel = Channel(*split_url(url))
    try:
        return await channel.unary(MEMBERS.Join, request, timeout_s=JOIN_TIMEOUT_S)
    finally:
        channel.close()


def _build_member_record(options: PdOptions, record: drillpb.PdIdentity) -> drillpb.PdMember:
    """Build the record that this member publishes to the cluster."""
    return drillpb.PdMember(
        id=record.member_id,
        name=options.name,
        peer_urls=[options.advertise_peer_urls],
        client_urls=[options.advertise_client_urls],
        deploy_path=standard_host.program_directory(),
        binary_version=f"v{EMULATED_VERSION}",
        git_hash=GIT_HASH,
        incarnation=record.incarnation,
    )
