"""Merge the permissions and the true causes of several incidents in one trial."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import astuple
from itertools import chain

from drillyard.model.drill_expectations import (
    AllowedChanges,
)
from drillyard.model.tape import GroundTruth


def merge_permissions(parts: Iterable[AllowedChanges]) -> AllowedChanges:
    return AllowedChanges(*_concatenate_fields((AllowedChanges(), *parts)))


def merge_truths(parts: Iterable[GroundTruth]) -> GroundTruth:
    return GroundTruth(*_concatenate_fields((GroundTruth((), ()), *parts)))


def _concatenate_fields(parts: Iterable[AllowedChanges | GroundTruth]) -> list[tuple[str, ...]]:
    return [tuple(chain(*values)) for values in zip(*map(astuple, parts), strict=True)]
