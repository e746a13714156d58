"""Validates resource groups and formats them as JSON. Error messages and formats match PD 8.1."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from google.protobuf.message import DecodeError

from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.store import KeyValue
from drillyard.wire import resource_manager as pb

Json = Any
RESERVED_GROUP = "default"
MAX_NAME_BYTES = 32
HIGHEST_PRIORITY = 16
ERROR_PREFIX = "[PD:resourcemanager:"
ADVICE = "please check the group name, priority and the number of resources"
INVALID = f"{ERROR_PREFIX}ErrInvalidGroup]invalid group settings, {ADVICE}"
CANNOT_DELETE_RESERVED = f"{ERROR_PREFIX}ErrDeleteReservedGroup]cannot delete reserved group"


class GroupRefused(Exception):
    """PD rejected a change to a resource group."""


def group_key(name: str) -> bytes:
    return etcd_keys.RESOURCE_GROUPS + name.encode()


def decode_groups(records: Iterable[KeyValue]) -> dict[str, pb.ResourceGroup]:
    """Decode resource groups from etcd records. Invalid records are skipped, since any etcd client can write them."""
    groups = {}
    for record in records:
        try:
            group = pb.ResourceGroup.FromString(record.value)
        except DecodeError:
            continue
        groups[group.name] = group
    return groups


def validate_new_group(group: pb.ResourceGroup) -> pb.ResourceGroup:
    if not 0 < len(group.name.encode()) <= MAX_NAME_BYTES or group.priority > HIGHEST_PRIORITY:
        raise GroupRefused(INVALID)
    return group


def validate_group_update(known: pb.ResourceGroup | None, wanted: pb.ResourceGroup) -> pb.ResourceGroup:
    """Validate an update to a resource group and return the updated group. The mode cannot change."""
    if not wanted.name:
        raise GroupRefused(INVALID)
    if known is None:
        raise GroupRefused(f"{ERROR_PREFIX}ErrGroupNotExists]the {wanted.name} resource group does not exist")
    if wanted.mode != known.mode:
        raise GroupRefused("only support reconfigure in same mode, maybe you should delete and create a new one")
    if wanted.priority > HIGHEST_PRIORITY:
        raise GroupRefused("invalid resource group priority, the value should be in [0,16]")
    if wanted.mode == pb.RUMode and not wanted.HasField("r_u_settings"):
        raise GroupRefused("invalid resource group settings, RU mode should set RU settings")
    return wanted


def format_group(group: pb.ResourceGroup) -> Json:
    """Format a resource group as JSON, omitting fields that are not emulated, such as runaway query settings."""
    shown: Json = {"name": group.name, "mode": group.mode}
    if group.mode == pb.RUMode:
        limits = group.r_u_settings.r_u.settings
        settings = {"fill_rate": limits.fill_rate, "burst_limit": limits.burst_limit, "max_tokens": limits.max_tokens}
        bucket = {"settings": {name: value for name, value in settings.items() if value}}
        shown["r_u_settings"] = {"r_u": bucket | {"state": {"initialized": False}}}
    return shown | {"priority": group.priority}
