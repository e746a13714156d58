"""Test that joining HTTP/2 frames preserves their content, however the input is fragmented."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from drillyard.wire.frames import DataFrameCoalescer

MAX_FRAME = 64
FRAMES = st.tuples(
    st.sampled_from([0, 0, 0, 1, 8]),
    st.sampled_from([0, 0, 0, 1, 8]),
    st.sampled_from([1, 1, 3]),
    st.binary(max_size=30),
)


def packed(frames):
    return b"".join(
        len(body).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + body for kind, flags, stream, body in frames
    )


def unpacked(data):
    while data:
        end = 9 + int.from_bytes(data[:3])
        yield data[3], data[4], int.from_bytes(data[5:9]), data[9:end]
        data = data[end:]


def meaning(frames):
    """Normalise frames for comparison by splitting DATA frames without flags into single bytes."""
    return [
        part for frame in frames for part in ([frame] if any(frame[:2]) else [(frame[2], byte) for byte in frame[3]])
    ]


@given(st.binary(max_size=24), st.lists(FRAMES, max_size=12), st.lists(st.integers(0, 300), max_size=5))
def test_nothing_is_lost_or_reordered(preface, frames, cuts):
    data, joiner = preface + packed(frames), DataFrameCoalescer(MAX_FRAME, len(preface))
    joined = b"".join(joiner.coalesce(data[start:end]) for start, end in pairwise([0, *sorted(cuts), None]))
    assert joined.startswith(preface)
    found = list(unpacked(joined[len(preface) :]))
    assert meaning(found) == meaning(frames)
    assert all(len(frame[3]) <= MAX_FRAME for frame in found)


def test_only_plain_data_of_one_stream_is_joined():
    others = [(0, 1, 1, b"end"), (0, 0, 3, b"other")]
    joined = DataFrameCoalescer(MAX_FRAME).coalesce(
        packed([(0, 0, 1, b"a"), (0, 0, 1, b""), (0, 0, 1, b"bc"), *others])
    )
    assert list(unpacked(joined)) == [(0, 0, 1, b"abc"), *others]
