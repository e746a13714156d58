"""Format errors exactly as TiKV does, because clients search the text for error names and keys."""

from __future__ import annotations

ErrorFieldValue = bytes | bool | int | str | None


def storage_error(name: str, **fields: ErrorFieldValue) -> str:
    return f"Error({_format_struct(name, fields)})"


def txn_error(name: str, **fields: ErrorFieldValue) -> str:
    return f"Error(Txn(Error({_format_struct(name, fields)})))"


def mvcc_error(name: str, **fields: ErrorFieldValue) -> str:
    return f"Error(Txn(Error(Mvcc(Error({_format_struct(name, fields)})))))"


def engine_error(text: str) -> str:
    return f'Kv(Error(Other("{text}")))'


def key_outside_region_error(key: bytes, region_id: int, start: bytes, end: bytes) -> str:
    return f"Key {key.hex().upper()} is out of [region {region_id}] [{start.hex().upper()}, {end.hex().upper()})"


def _format_struct(name: str, fields: dict[str, ErrorFieldValue]) -> str:
    return f"{name} {{ {', '.join(f'{field}: {_format_value(value)}' for field, value in fields.items())} }}"


def _format_value(value: ErrorFieldValue) -> str:
    """Format a field like Rust's Debug output. Integers are shown as timestamps, and strings are left unquoted."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int):
        return f"TimeStamp({value})"
    return str(list(value)) if isinstance(value, bytes) else str(value)
