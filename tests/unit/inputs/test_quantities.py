import math
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from drillyard.inputs.limits import BadInput
from drillyard.inputs.quantities import parse_bytes, parse_quantity_for_field, parse_seconds

DURATIONS = {
    "90": 90,
    90: 90,
    1.5: 1.5,
    "0": 0,
    " 5 ": 5,
    ".5": 0.5,
    "1e3": 1000,
    "1_000": 1000,
    "+5": 5,
    "200ms": 0.2,
    "1m30s": 90,
    "1m 30s": 90,
    "1.5m": 90,
    "1e1m": 600,
    "2h": 7200,
    "1d": 86400,
    "250us": 0.00025,
    "5 min": 300,
    "30S": 30,
    "1h0m0.5s": 3600.5,
    timedelta(minutes=2): 120,
}
NO_NUMBERS = ["", " ", "s", "-1", -1, "1,5", "nan", math.nan, "1e400", "1.2.3", True, None, [1], 10**400, "1" * 10**6]


@pytest.mark.parametrize(("text", "expected"), DURATIONS.items())
def test_durations(text, expected):
    assert parse_seconds(text) == expected


@pytest.mark.parametrize(
    "text", [*NO_NUMBERS, "-5s", "1m30", "5 weeks", "1:30", "1e400s", "1,5s", "1GB"], ids=lambda one: f"{one!r:.12}"
)
@pytest.mark.parametrize("endless", [False, True])
def test_invalid_duration_error_has_field_and_examples(text, endless):
    with pytest.raises(BadInput, match=r"^timeout: .{1,60} is not a duration; write it as 90, 200ms or 1m30s$"):
        parse_seconds(text, "timeout", endless=endless)


@pytest.mark.parametrize("text", ["inf", "Infinity", math.inf])
def test_infinite_duration_requires_opt_in(text):
    assert parse_seconds(text, endless=True) == math.inf
    with pytest.raises(BadInput):
        parse_seconds(text)


@pytest.mark.parametrize(
    ("text", "expected"),
    {"4096": 4096, 7: 7, "100B": 100, "10k": 10240, "1KB": 1024, "512 MiB": 2**29, "1.5gb": 3 * 2**29}.items(),
)
def test_sizes(text, expected):
    assert parse_bytes(text) == expected


@pytest.mark.parametrize("text", [*NO_NUMBERS, "inf", "1.5", 1.5, "1k1k", "5s"], ids=lambda one: f"{one!r:.12}")
def test_invalid_size_is_rejected(text):
    with pytest.raises(BadInput, match="write it as 4096"):
        parse_bytes(text)


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("delay_ms", "20", 20),
        ("delay_ms", "20ms", 20),
        ("delay_ms", "1.5s", 1500),
        ("ttl_s", "1h", 3600),
        ("keys", "5.", 5),
        ("left_mb", 0.5, 0.5),
        ("left_mb", "1GB", 1024),
        ("value_bytes", "1KB", 1024),
    ],
)
def test_a_number_without_a_unit_has_the_unit_of_its_field(name, text, expected):
    assert parse_quantity_for_field(name, text) == expected


@given(st.text("0123456789.e+-_ msµhdkib", max_size=12) | st.text())
def test_any_text_is_a_finite_duration_or_refused(text):
    try:
        value = parse_seconds(text)
    except BadInput:
        return
    assert 0 <= value < math.inf
