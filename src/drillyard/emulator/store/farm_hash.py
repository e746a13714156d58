"""FarmHash Fingerprint64, which TiKV and its clients use to identify the keys in a deadlock."""

from __future__ import annotations

from struct import unpack_from

_K0, _K1, _K2 = 0xC3A5C85C97CB3127, 0xB492B66FBE98F273, 0x9AE16A3B2F90404F
_MASK = (1 << 64) - 1


def fingerprint64(data: bytes) -> int:
    size = len(data)
    if size <= 16:
        return _hash_0_to_16_bytes(data, size)
    if size <= 32:
        return _hash_17_to_32_bytes(data, size)
    if size <= 64:
        return _hash_33_to_64_bytes(data, size)
    return _hash_over_64_bytes(data, size)


def _read_uint64(data: bytes, place: int) -> int:
    return int(unpack_from("<Q", data, place)[0])


def _rotate_right(number: int, bits: int) -> int:
    number &= _MASK
    return (number >> bits | number << (64 - bits)) & _MASK


def _shift_mix(number: int) -> int:
    return number ^ (number >> 47)


def _mix_words(low: int, high: int, factor: int) -> int:
    """Mix two 64-bit words into one."""
    first = _shift_mix(((low ^ high) & _MASK) * factor & _MASK)
    return _shift_mix(((high & _MASK) ^ first) * factor & _MASK) * factor & _MASK


def _hash_0_to_16_bytes(data: bytes, size: int) -> int:
    factor = _K2 + size * 2
    if size >= 8:
        first, last = _read_uint64(data, 0) + _K2, _read_uint64(data, size - 8)
        return _mix_words(_rotate_right(last, 37) * factor + first, (_rotate_right(first, 25) + last) * factor, factor)
    if size >= 4:
        first, last = unpack_from("<I", data)[0], unpack_from("<I", data, size - 4)[0]
        return _mix_words(size + (first << 3), last, factor)
    if size:
        low, high = data[0] + (data[size >> 1] << 8), size + (data[-1] << 2)
        return _shift_mix((low * _K2 ^ high * _K0) & _MASK) * _K2 & _MASK
    return _K2


def _hash_head_and_tail(data: bytes, size: int, factors: tuple[int, int]) -> tuple[int, int]:
    """Reduce the first and last 16 bytes of the data to two 64-bit words."""
    first, second = _read_uint64(data, 0) * factors[0], _read_uint64(data, 8)
    last, before = _read_uint64(data, size - 8) * factors[1], _read_uint64(data, size - 16) * _K2
    return (
        (_rotate_right(first + second, 43) + _rotate_right(last, 30) + before) & _MASK,
        (first + _rotate_right(second + _K2, 18) + last) & _MASK,
    )


def _hash_17_to_32_bytes(data: bytes, size: int) -> int:
    factor = _K2 + size * 2
    return _mix_words(*_hash_head_and_tail(data, size, (_K1, factor)), factor)


def _hash_33_to_64_bytes(data: bytes, size: int) -> int:
    factor = _K2 + size * 2
    low, high = _hash_head_and_tail(data, size, (_K2, factor))
    high = _mix_words(low, high, factor)
    third, fourth = _read_uint64(data, 16) * factor, _read_uint64(data, 24)
    fifth, sixth = (low + _read_uint64(data, size - 32)) * factor, (high + _read_uint64(data, size - 24)) * factor
    return _mix_words(
        _rotate_right(third + fourth, 43) + _rotate_right(fifth, 30) + sixth,
        third + _rotate_right(fourth + _read_uint64(data, 0) * _K2, 18) + fifth,
        factor,
    )


def _mix_32_bytes(data: bytes, place: int, low: int, high: int) -> tuple[int, int]:
    """Mix the 32 bytes at offset `place` into two 64-bit words."""
    first, second, third, fourth = unpack_from("<4Q", data, place)
    low += first
    high = _rotate_right(high + low + fourth, 21)
    total = low + second + third
    return (total + fourth) & _MASK, (high + _rotate_right(total, 44) + low) & _MASK


def _hash_over_64_bytes(data: bytes, size: int) -> int:
    x, y = 81, (81 * _K1 + 113) & _MASK
    z = _shift_mix((y * _K2 + 113) & _MASK) * _K2 & _MASK
    v, w = (0, 0), (0, 0)
    x = (x * _K2 + _read_uint64(data, 0)) & _MASK
    for place in range(0, (size - 1) // 64 * 64, 64):
        x, y, z, v, w = _mix_64_bytes(data, place, (x, y, z), (v, w), (_K1, 1))
    factor = (_K1 + ((z & 0xFF) << 1)) & _MASK
    w = ((w[0] + ((size - 1) & 63)) & _MASK, w[1])
    v = ((v[0] + w[0]) & _MASK, v[1])
    w = ((w[0] + v[0]) & _MASK, w[1])
    x, y, z, v, w = _mix_64_bytes(data, size - 64, (x, y, z), (v, w), (factor, 9))
    return _mix_words(
        _mix_words(v[0], w[0], factor) + _shift_mix(y) * _K0 + z,
        _mix_words(v[1], w[1], factor) + x,
        factor,
    )


_Pair = tuple[int, int]


def _mix_64_bytes(
    data: bytes, place: int, words: tuple[int, int, int], pairs: tuple[_Pair, _Pair], factors: _Pair
) -> tuple[int, int, int, _Pair, _Pair]:
    (x, y, z), (v, w), (factor, small) = words, pairs, factors
    x = _rotate_right(x + y + v[0] + _read_uint64(data, place + 8), 37) * factor
    y = _rotate_right(y + v[1] + _read_uint64(data, place + 48), 42) * factor
    x = (x ^ w[1] * small) & _MASK
    y = (y + v[0] * small + _read_uint64(data, place + 40)) & _MASK
    z = _rotate_right(z + w[0], 33) * factor & _MASK
    v = _mix_32_bytes(data, place, v[1] * factor, x + w[0])
    w = _mix_32_bytes(data, place + 32, z + w[1], y + _read_uint64(data, place + 16))
    return z, y, x, v, w
