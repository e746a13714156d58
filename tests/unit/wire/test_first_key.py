"""Test finding the key at which a transactional scan resumes when a region ends at arbitrary bytes."""

from hypothesis import given
from hypothesis import strategies as st

from drillyard.wire import keys

BYTES = st.lists(st.sampled_from([0, 1, 97, 246, 247, 248, 250, 254, 255]), max_size=30).map(bytes)


@given(BYTES, BYTES, st.integers(0, 40))
def test_returns_the_smallest_key_at_or_after_the_bound(plain, tail, length):
    for bound in (tail, keys.encode(plain)[:length] + tail):
        first = keys.first_key_at_or_after(bound)
        assert keys.encode(first) >= bound
        for other in (plain, tail, *(first[:end] for end in range(len(first)))):
            assert (keys.encode(other) >= bound) == (other >= first)
    assert keys.first_key_at_or_after(keys.encode(plain)) == plain
