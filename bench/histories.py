"""Generate valid client histories from a random seed, as input for the consistency checkers."""

from __future__ import annotations

import random
from dataclasses import replace

from drillyard.consistency.linearizability import ClientOperation, ClientOperationKind, Outcome
from drillyard.consistency.serializability import ClientTransaction

CLIENTS = 16
OPERATION_S = 0.004  # mean duration of an operation


def generate_register_history(operations: int, keys: int, seed: int, trouble: float = 0.0) -> list[ClientOperation]:
    """Generate a linearizable history of concurrent puts and gets.

    `trouble` is the fraction of puts that are not acknowledged. Half of these puts fail and half time out. A put that
    times out has a 50% chance of taking effect later.
    """
    chance = random.Random(seed)
    free_at = [0.0] * CLIENTS
    planned = []
    for number in range(operations):
        client = number % CLIENTS
        called = free_at[client] + chance.random() * OPERATION_S
        returned = called + chance.expovariate(1 / OPERATION_S)
        free_at[client] = returned
        key = b"key-%d" % chance.randrange(keys)
        put = b"value-%d" % number if chance.random() < 0.5 else None
        operation = ClientOperation(
            ClientOperationKind.GET if put is None else ClientOperationKind.PUT,
            key,
            called,
            returned,
            put,
            client=str(client),
        )
        planned.append((chance.uniform(called, returned), operation))
    held: dict[bytes, bytes | None] = {}
    history = []
    for at, operation in sorted(planned, key=lambda one: one[0]):
        if operation.kind is ClientOperationKind.GET:
            history.append(replace(operation, value=held.get(operation.key)))
            continue
        is_troubled = trouble > 0 and chance.random() < trouble
        outcome = chance.choice((Outcome.FAILED, Outcome.UNKNOWN)) if is_troubled else Outcome.OK
        if outcome is Outcome.OK or (outcome is Outcome.UNKNOWN and chance.random() < 0.5):
            held[operation.key] = operation.value
        until = chance.uniform(operation.called, at) if outcome is Outcome.UNKNOWN else operation.returned
        history.append(replace(operation, outcome=outcome, returned=until))
    return history


ACCOUNTS = tuple(b"account-%02d" % number for number in range(12))


def generate_bank_history(transactions: int, seed: int) -> tuple[list[ClientTransaction], dict[bytes, bytes]]:
    """Generate a strictly serializable bank history. Return it in commit order, along with the opening balances.

    Each transaction either transfers money between two accounts or reads all accounts. Some transfers fail and some
    time out. A transfer that times out has a 50% chance of taking effect later.
    """
    chance = random.Random(seed)
    free_at = [0.0] * CLIENTS
    planned: list[tuple[float, float, float, int]] = []
    for number in range(transactions):
        client = number % CLIENTS
        called = free_at[client] + chance.random() * OPERATION_S
        returned = free_at[client] = called + chance.expovariate(1 / OPERATION_S)
        planned.append((chance.uniform(called, returned), called, returned, client))
    opening = dict.fromkeys(ACCOUNTS, b"100")
    held, history = dict(opening), []
    for at, called, returned, client in sorted(planned):
        who = f"client {client}"
        if chance.random() < 0.25:
            history.append(ClientTransaction(called, returned, dict(held), client=who))
            continue
        giver, taker = chance.sample(ACCOUNTS, 2)
        reads = {giver: held[giver], taker: held[taker]}
        amount = chance.randint(0, int(held[giver]))
        writes = {giver: b"%d" % (int(held[giver]) - amount), taker: b"%d" % (int(held[taker]) + amount)}
        outcome = chance.choices([Outcome.OK, Outcome.FAILED, Outcome.UNKNOWN], [90, 5, 5])[0]
        if outcome is Outcome.OK or (outcome is Outcome.UNKNOWN and chance.random() < 0.5):
            held |= writes
        # A client that times out returns before its transaction takes effect.
        until = returned if outcome is Outcome.OK else chance.uniform(called, at)
        history.append(ClientTransaction(called, until, reads, writes, outcome, who))
    return history, opening
