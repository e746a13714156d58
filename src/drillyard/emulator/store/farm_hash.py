"""FarmHash Fingerprint64, which TiKV and its clients use to identify the keys in a deadlock."""

from __future__ import annotations

from struct import unpack_from

_K0, _K1, _K2 = 0xC3A5C85C97CB3127, 0xB492B66FBE98F273, 0x9AE16A3B2F90404F
_MASK = (1 << 64) - 1


def fingerprint64(data: bytes) -> int:
    size = len(data)
    if size <= 16:
        return _up_to_16(data, size)
    if size <= 32:
        return _up_to_32(data, size)
    if size <= 64:
        return _up_to_64(data, size)
    return _longer(data, size)


def _word(data: bytes, place: int) -> int:
    return int(unpack_from("<Q", data, place)[0])


def _rotated(number: int, bits: int) -> int:
    number &= _MASK
    return (number >> bits | number << (64 - bits)) & _MASK


def _shifted(number: int) -> int:
    return number ^ (number >> 47)


def _mixed(low: int, high: int, factor: int) -> int:
    """Mix two 64-bit words into one."""
    first = _shifted(((low ^ high) & _MASK) * factor & _MASK)
    return _shifted(((high & _MASK) ^ first) * factor & _MASK) * factor & _MASK


def _up_to_16(data: bytes, size: int) -> int:
    factor = _K2 + size * 2
    if size >= 8:
        first, last = _word(data, 0) + _K2, _word(data, size - 8)
        return _mixed(_rotated(last, 37) * factor + first, (_rotated(first, 25) + last) * factor, factor)
    if size >= 4:
        first, last = unpack_from("<I", data)[0], unpack_from("<I", data, size - 4)[0]
        return _mixed(size + (first << 3), last, factor)
    if size:
        low, high = data[0] + (data[size >> 1] << 8), size + (data[-1] << 2)
        return _shifted((low * _K2 ^ high * _K0) & _MASK) * _K2 & _MASK
    return _K2


def _quarters(data: bytes, size: int, factors: tuple[int, int]) -> tuple[int, int]:
    """Reduce the first and last 16 bytes of the data to two 64-bit words."""
    first, second = _word(data, 0) * factors[0], _word(data, 8)
    last, before = _word(data, size - 8) * factors[1], _word(data, size - 16) * _K2
    return (
        (_rotated(first + second, 43) + _rotated(last, 30) + before) & _MASK,
        (first + _rotated(second + _K2, 18) + last) & _MASK,
    )


def _up_to_32(data: bytes, size: int) -> int:
    factor = _K2 + size * 2
    return _mixed(*_quarters(data, size, (_K1, factor)), factor)


def _up_to_64(data: bytes, size: int) -> int:
    factor = _K2 + size * 2
    low, high = _quarters(data, size, (_K2, factor))
    high = _mixed(low, high, factor)
    third, fourth = _word(data, 16) * factor, _word(data, 24)
    fifth, sixth = (low + _word(data, size - 32)) * factor, (high + _word(data, size - 24)) * factor
    return _mixed(
        _rotated(third + fourth, 43) + _rotated(fifth, 30) + sixth,
        third + _rotated(fourth + _word(data, 0) * _K2, 18) + fifth,
        factor,
    )


def _block(data: bytes, place: int, low: int, high: int) -> tuple[int, int]:
    """Mix the 32 bytes at offset `place` into two 64-bit words."""
    first, second, third, fourth = unpack_from("<4Q", data, place)
    low += first
    high = _rotated(high + low + fourth, 21)
    total = low + second + third
    return (total + fourth) & _MASK, (high + _rotated(total, 44) + low) & _MASK


def _longer(data: bytes, size: int) -> int:
    x, y = 81, (81 * _K1 + 113) & _MASK
    z = _shifted((y * _K2 + 113) & _MASK) * _K2 & _MASK
    v, w = (0, 0), (0, 0)
    x = (x * _K2 + _word(data, 0)) & _MASK
    for place in range(0, (size - 1) // 64 * 64, 64):
        x, y, z, v, w = _round(data, place, (x, y, z), (v, w), (_K1, 1))
    factor = (_K1 + ((z & 0xFF) << 1)) & _MASK
    w = ((w[0] + ((size - 1) & 63)) & _MASK, w[1])
    v = ((v[0] + w[0]) & _MASK, v[1])
    w = ((w[0] + v[0]) & _MASK, w[1])
    x, y, z, v, w = _round(data, size - 64, (x, y, z), (v, w), (factor, 9))
    return _mixed(
        _mixed(v[0], w[0], factor) + _shifted(y) * _K0 + z,
        _mixed(v[1], w[1], factor) + x,
        factor,
    )


_Pair = tuple[int, int]


def _round(
    data: bytes, place: int, words: tuple[int, int, int], pairs: tuple[_Pair, _Pair], factors: _Pair
) -> tuple[int, int, int, _Pair, _Pair]:
    (x, y, z), (v, w), (factor, small) = words, pairs, factors
    x = _rotated(x + y + v[0] + _word(data, place + 8), 37) * factor
    y = _rotated(y + v[1] + _word(data, place + 48), 42) * factor
    x = (x ^ w[1] * small) & _MASK
    y = (y + v[0] * small + _word(data, place + 40)) & _MASK
    z = _rotated(z + w[0], 33) * factor & _MASK
    v = _block(data, place, v[1] * factor, x + w[0])
    w = _block(data, place + 32, z + w[1], y + _word(data, place + 16))
    return z, y, x, v, w
