"""A transactional scan goes on behind a region that ends at any bytes."""

from hypothesis import given
from hypothesis import strategies as st

from drillyard.wire import keys

BYTES = st.lists(st.sampled_from([0, 1, 97, 246, 247, 248, 250, 254, 255]), max_size=30).map(bytes)


@given(BYTES, BYTES, st.integers(0, 40))
def test_it_is_the_smallest_key_that_lies_at_or_behind_the_bound(plain, tail, length):
    for bound in (tail, keys.encode(plain)[:length] + tail):
        first = keys.first_key_at_or_after(bound)
        assert keys.encode(first) >= bound
        for other in (plain, tail, *(first[:end] for end in range(len(first)))):
            assert (keys.encode(other) >= bound) == (other >= first)
    assert keys.first_key_at_or_after(keys.encode(plain)) == plain
