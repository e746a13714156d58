"""Formats protobuf messages as Go does (`id:1 address:"tikv0:20160"`), for use in PD's error messages."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message


def go_text(message: Message | None) -> str:
    """Format the populated fields of a message as `name:value`, each followed by a space."""
    if message is None:
        return "<nil>"
    shown = []
    for field, value in message.ListFields():
        is_list = isinstance(value, Iterable) and not isinstance(value, str | bytes)
        values = value if is_list else [value]
        shown += [f"{field.name}:{_format_value(field, each)} " for each in values]
    return "".join(shown)


def _format_value(field: FieldDescriptor, value: Any) -> str:
    if field.type == FieldDescriptor.TYPE_MESSAGE:
        return f"<{go_text(value)}>"
    if field.enum_type is not None:
        known = field.enum_type.values_by_number.get(value)
        return str(value) if known is None else str(known.name)
    if isinstance(value, bytes):
        value = value.decode("latin-1")
    return json.dumps(value)
