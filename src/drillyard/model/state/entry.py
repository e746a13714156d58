"""The types of the entries in `keys`. An entry builds and parses the keys that fit its pattern."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from enum import Enum, StrEnum, auto
from functools import cache, cached_property
from typing import ClassVar

PLACEHOLDER = re.compile(r"[A-Z]+")


class KeyKind(Enum):
    SETTING = auto()  # an operator can change it and forget to revert it
    FACT = auto()  # changes on its own, and is used only in conditions


class When(Enum):
    """When a trial reads a key."""

    EVERY_POLL = auto()
    IF_USED = auto()  # on every poll, but only if the drill refers to the key
    FULL_READ = auto()  # whenever settings may have changed, and periodically if the drill refers to the key
    FROM_TAPE = auto()  # never: the grader derives it from other events


class StatePart(StrEnum):
    """A group of keys that are read together. The reader queries the parts in this order."""

    MEMBERS = auto()
    CONFIG_FILES = auto()
    STARTS = auto()
    JOBS = auto()
    STORES = auto()
    PD_MEMBERS = auto()
    PD_QUERIES = auto()  # each key costs a request of its own
    PD_CONFIG = auto()
    SCHEDULERS = auto()
    RULES = auto()
    BALANCERS = auto()
    SAFE_POINTS = auto()
    RESOURCE_GROUPS = auto()
    CHECKERS = auto()
    KEYSPACES = auto()
    MIDDLEWARE = auto()
    TEMPORARY_CONFIG = auto()
    MEMBER_CONFIG = auto()  # read from each running member separately
    TAPE = auto()


@dataclass(frozen=True, slots=True)
class Wording:
    """How a sentence refers to a key and its values."""

    subject: str  # the key's names fill the braces
    absent: str = ""  # the word for a missing key, if not "unset" for a setting or "unknown" for a fact
    values: Mapping[str, str] = field(default_factory=dict)  # readable wording for raw values that would be unclear
    unit: str = ""  # appended to numbers
    special_subjects: Mapping[str, str] = field(default_factory=dict)  # by narrower pattern; the first match applies

    def subject_for(self, key: str, names: tuple[str, ...]) -> str:
        for pattern, subject in self.special_subjects.items():
            if found := _compile(pattern).fullmatch(key):
                return subject.format(*found.groups())
        return self.subject.format(*names)


@dataclass(frozen=True, eq=False)
class StateKey:
    """An entry of the table.

    The upper-case words in `pattern` are placeholders for names. A name at the end of a key may contain dots, and any
    other name may not.
    """

    NAMES: ClassVar[int]

    pattern: str
    kind: KeyKind
    part: StatePart
    when: When
    _: KW_ONLY
    about: str  # for the manual: what the key stands for
    values: str  # for the manual
    wording: Wording

    def __post_init__(self) -> None:
        if len(PLACEHOLDER.findall(self.pattern)) != self.NAMES:
            raise ValueError(f"a {type(self).__name__} has {self.NAMES} placeholders, unlike {self.pattern}")

    @cached_property
    def prefix(self) -> str:
        return self.pattern.partition(".")[0]

    @cached_property
    def glob(self) -> str:
        """The pattern in the syntax of `fnmatch`, such as "store.*.limit"."""
        return PLACEHOLDER.sub("*", self.pattern)

    @cached_property
    def _regex(self) -> re.Pattern[str]:
        return _compile(self.pattern)

    @cached_property
    def _literals(self) -> list[str]:
        return PLACEHOLDER.split(self.pattern)

    def matches(self, key: str) -> bool:
        return self._regex.fullmatch(key) is not None

    def names_in(self, key: str) -> tuple[str, ...] | None:
        """Return what `key` has in place of each placeholder, or None if it does not fit the pattern."""
        found = self._regex.fullmatch(key)
        return found.groups() if found else None


class FixedKey(StateKey):
    """A single key, such as "pd-leader"."""

    NAMES = 0

    @cached_property
    def key(self) -> str:
        return self.pattern


class NamedKey(StateKey):
    """The keys that contain one name, such as "store.tikv1.state"."""

    NAMES = 1

    def of(self, name: str) -> str:
        before, after = self._literals
        return f"{before}{name}{after}"

    def match(self, key: str) -> str | None:
        """Return the name in `key`, or None if it does not fit the pattern."""
        found = self._regex.fullmatch(key)
        return found[1] if found else None

    def by_name(self, state: Mapping[str, str]) -> dict[str, str]:
        """Return the values of these keys in `state`, such as {"tikv1": "Up"}."""
        before, fullmatch = self._literals[0], self._regex.fullmatch
        return {found[1]: value for key, value in state.items() if key.startswith(before) and (found := fullmatch(key))}


class PairKey(StateKey):
    """The keys that contain two names, such as "config-file.tikv1.log.level"."""

    NAMES = 2

    def of(self, first: str, second: str) -> str:
        before, between, after = self._literals
        return f"{before}{first}{between}{second}{after}"

    def match(self, key: str) -> tuple[str, str] | None:
        """Return the names in `key`, or None if it does not fit the pattern."""
        found = self._regex.fullmatch(key)
        return (found[1], found[2]) if found else None


@cache
def _compile(pattern: str) -> re.Pattern[str]:
    # An operator chooses some names, such as a rule's ID. An empty or multi-line name must not hide it from the grader.
    regex = re.sub(f"{PLACEHOLDER.pattern}$", "(.*)", re.escape(pattern))
    return re.compile(PLACEHOLDER.sub("([^.]*)", regex), re.DOTALL)
