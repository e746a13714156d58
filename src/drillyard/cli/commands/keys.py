"""Commands that read and write keys, or find their leader: `get`, `put`, `scan` and `leader`.

Keys and values are text, or hexadecimal with --hex. Unprintable bytes are escaped so that stored data cannot send
control sequences to the terminal. JSON output always includes the hexadecimal form, plus the text if it is valid
UTF-8.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import TIMEOUT, begin_command, json_option, name_option, option, run_with_recovery
from drillyard.cli.help_pages import DocumentedCommand

if TYPE_CHECKING:
    from collections.abc import Iterable

hex_option = option("--hex", "is_hex", help="Read and print keys and values in hexadecimal.")


@click.command("get", cls=DocumentedCommand, examples=["get greeting", "get --hex 6B31"])
@click.argument("key", metavar="KEY")
@hex_option
@name_option
@json_option
def get(key: str, is_hex: bool, name: str, as_json: bool) -> int:
    """Print the value of a key (RawKV)."""
    from drillyard.cli import exit_codes
    from drillyard.errors import Misuse
    from drillyard.model.deployment import format_name_option as option_for
    from drillyard.output import console

    command, yard = begin_command("get", as_json)
    wanted = parse_bytes(key, is_hex)

    async def execute() -> int:
        value = await yard.cluster(name).get(wanted)
        if value is None:
            raise Misuse(f"there is no key {key!r}", f"list the keys with `drillyard scan{option_for(name)}`")
        return command.report_result(
            exit_codes.OK,
            lambda: console.print_line(format_bytes(value, is_hex)),
            pairs=pairs_to_json([(wanted, value)]),
        )

    return run_with_recovery(command, execute)


@click.command("put", cls=DocumentedCommand, examples=["put greeting hello"])
@click.argument("key", metavar="KEY")
@click.argument("value", metavar="VALUE")
@hex_option
@name_option
@json_option
def put(key: str, value: str, is_hex: bool, name: str, as_json: bool) -> int:
    """Set the value of a key (RawKV)."""
    from drillyard.cli import exit_codes
    from drillyard.output import console

    command, yard = begin_command("put", as_json)
    pair = parse_bytes(key, is_hex), parse_bytes(value, is_hex)

    async def execute() -> int:
        await yard.cluster(name).put(*pair)
        return command.report_result(exit_codes.OK, lambda: console.print_line("written"), pairs=pairs_to_json([pair]))

    return run_with_recovery(command, execute)


@click.command("scan", cls=DocumentedCommand, examples=["scan", "scan user1 user5 --limit 10"])
@click.argument("start", metavar="[START]", default="")
@click.argument("end", metavar="[END]", default="")
@option("--limit", help="Maximum number of keys to print.", metavar="N", type=click.IntRange(min=1), default=100)
@hex_option
@name_option
@json_option
def scan(start: str, end: str, limit: int, is_hex: bool, name: str, as_json: bool) -> int:
    """Print the keys and values in a range (RawKV).

    The range includes START and excludes END. By default it covers all keys.
    """
    from drillyard.cli import exit_codes
    from drillyard.output import console

    command, yard = begin_command("scan", as_json)
    first, last = parse_bytes(start, is_hex), parse_bytes(end, is_hex)

    async def execute() -> int:
        found = await yard.cluster(name).scan(first, last, limit + 1)
        pairs, has_more = found[:limit], len(found) > limit

        def print_as_text() -> None:
            for key, value in pairs:
                if not console.print_line(f"{format_bytes(key, is_hex)}\t{format_bytes(value, is_hex)}"):
                    return
            if has_more:
                console.print_stderr(f"there are more keys; raise --limit to see more than {limit}")

        return command.report_result(exit_codes.OK, print_as_text, pairs=pairs_to_json(pairs), has_more=has_more)

    return run_with_recovery(command, execute)


@click.command("leader", cls=DocumentedCommand, examples=["leader cart", "leader cart --transactional"])
@click.argument("key", metavar="KEY")
@option("--transactional", help="The key is used in transactions, not with RawKV.")
@option("--hex", "is_hex", help="Read the key in hexadecimal.")
@option("--timeout", help="How long to wait for an election.", metavar="DURATION", type=TIMEOUT, default=30.0)
@name_option
@json_option
def leader(key: str, transactional: bool, is_hex: bool, timeout: float, name: str, as_json: bool) -> int:
    """Print the TiKV member that leads a key's region.

    Kill that member to test a failover. The key does not have to exist.
    """
    from drillyard.cli import exit_codes
    from drillyard.output import console

    command, yard = begin_command("leader", as_json)
    wanted = parse_bytes(key, is_hex)

    async def execute() -> int:
        member = await yard.cluster(name).leader_of(wanted, transactional=transactional, timeout_s=timeout)
        return command.report_result(exit_codes.OK, lambda: console.print_line(member), leader=member)

    return run_with_recovery(command, execute)


def parse_bytes(word: str, is_hex: bool) -> bytes:
    """Convert a key or value from the command line to bytes."""
    if not is_hex:
        return word.encode(errors="surrogateescape")
    try:
        return bytes.fromhex(word)
    except ValueError:
        raise click.BadParameter(f"{word!r} is not a hexadecimal string such as 6B31", param_hint="--hex") from None


def format_bytes(data: bytes, is_hex: bool) -> str:
    """Format bytes as one printable line. Hexadecimal is upper case, as in PD and its tools."""
    if is_hex:
        return data.hex().upper()
    text = data.decode(errors="surrogateescape")
    if text.isprintable():
        return text
    return "".join(_escape_character(letter) for letter in text)


def _escape_character(letter: str) -> str:
    if letter == "\\":
        return "\\\\"
    if letter.isprintable():
        return letter
    return "".join(f"\\x{byte:02x}" for byte in letter.encode(errors="surrogateescape"))


def pairs_to_json(pairs: Iterable[tuple[bytes, bytes]]) -> list[dict[str, Any]]:
    return [
        {
            "key": _decode_or_none(key),
            "key_hex": key.hex().upper(),
            "value": _decode_or_none(value),
            "value_hex": value.hex().upper(),
        }
        for key, value in pairs
    ]


def _decode_or_none(data: bytes) -> str | None:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None
