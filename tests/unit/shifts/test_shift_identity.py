"""A level's hash changes with the task, and with nothing else."""

from dataclasses import dataclass, fields, is_dataclass, replace

from drillyard.drills.rulesets.episode.generator import generate_episode
from drillyard.drills.rulesets.shift import generator, sources
from drillyard.drills.rulesets.shift.identity import SAMPLE_SEEDS, hash_shifts

SHIFTS = [generate_episode(3, 1)] + [
    generator.generate_shift(level, seed) for level in generator.LEVELS for seed in SAMPLE_SEEDS
]
NOT_THE_TASK = {
    # Only the grade shows these.
    *("name", "title", "expected.events.name", "expected.events.title", "expected.events.explanation"),
    "expected.events.requirements.failure",
    # These repeat the events' causes.
    *("truth.causes", "truth.members", "expected.truth.causes", "expected.truth.subjects"),
    # This keeps the caller from changing `limits`.
    "has_own_time",
}


def changed(value):
    match value:
        case bool():
            return not value
        case int() | float():
            return value + 1
        case str():
            return f"{value}x"
        case dict():
            return value | {"another": "entry"}
    return (*(value or ()), "another")


def variants(value, path=()):
    """Yield (field path, a copy with that field changed) for every field that does not have its default value."""
    if is_dataclass(value):
        for field in fields(value):
            own = getattr(value, field.name)
            if own != (field.default_factory() if callable(field.default_factory) else field.default):
                for where, other in variants(own, (*path, field.name)):
                    yield where, replace(value, **{field.name: other})
    elif isinstance(value, tuple) and all(map(is_dataclass, value)):
        for number, item in enumerate(value):
            yield from (
                (where, (*value[:number], other, *value[number + 1 :])) for where, other in variants(item, path)
            )
    elif value is not None:
        yield ".".join(path), changed(value)


def test_every_field_that_a_shift_uses_is_hashed_unless_it_does_not_define_the_task():
    is_hashed = {}
    for shift in SHIFTS:
        for path, other in variants(shift):
            if path not in is_hashed:
                is_hashed[path] = hash_shifts([other], {}) != hash_shifts([shift], {})
    assert {path for path, hashed in is_hashed.items() if not hashed} == NOT_THE_TASK


def test_an_unused_field_or_another_type_of_number_changes_nothing():
    shift = SHIFTS[0]

    @dataclass(frozen=True)
    class Extended(type(shift)):
        unused: int = 0

    extended = Extended(**{field.name: getattr(shift, field.name) for field in fields(shift)})
    assert hash_shifts([replace(extended, respond_s=float(shift.respond_s))], {}) == hash_shifts([shift], {})


def test_renaming_the_event_functions_changes_no_shift(monkeypatch):
    for kind in sources.KINDS:
        monkeypatch.setattr(kind, "__name__", "renamed")
    assert [generator.generate_shift(level, seed) for level in generator.LEVELS for seed in SAMPLE_SEEDS] == SHIFTS[1:]
