"""Build message classes from compiled descriptors in a private descriptor pool.

Nothing is added to protobuf's global pool, so Drillyard's `metapb` can coexist with another library's. Descriptors
are loaded as they are, without validation. This works with protobuf 5.26 and later.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from google.protobuf import descriptor
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message import Message

_DESCRIPTORS = Path(__file__).parent / "descriptors"


# Use the C runtime directly if it is available. Its public wrappers also import the whole pure Python runtime, which
# would slow down the start of every member.
_C_RUNTIME = getattr(descriptor, "_message", None)


def _new_pool() -> Any:
    if _C_RUNTIME is not None:
        return _C_RUNTIME.DescriptorPool()
    from google.protobuf.descriptor_pool import DescriptorPool

    return DescriptorPool()


def _build_message_class(message: Any, module: str) -> Any:
    if _C_RUNTIME is not None:
        return _C_RUNTIME.MessageMeta(message.name, (Message,), {"DESCRIPTOR": message, "__module__": module})
    from google.protobuf.message_factory import GetMessageClass

    return GetMessageClass(message)


POOL = _new_pool()


def publish(name: str, module: dict[str, Any]) -> None:
    """Add the classes, enums and enum values of `name`.proto to a module, as protoc's Python output would."""
    POOL.AddSerializedFile((_DESCRIPTORS / f"{name}.binpb").read_bytes())
    file = POOL.FindFileByName(f"{name}.proto")
    for message in file.message_types_by_name.values():
        module[message.name] = _build_message_class(message, f"drillyard.wire.{name}")
    for enum in file.enum_types_by_name.values():
        wrapper = module[enum.name] = EnumTypeWrapper(enum)
        for value in enum.values:
            module[value.name] = value.number
            setattr(wrapper, value.name, value.number)  # avoids a __getattr__ lookup of about 1 µs on every access
    module["DESCRIPTOR"] = file
