"""Compare the key hash with values computed by github.com/dgryski/go-farm."""

from __future__ import annotations

import pytest

from drillyard.emulator.store.farm_hash import fingerprint64

DATA = bytes((number * 7 + 3) % 256 for number in range(300))


@pytest.mark.parametrize(
    ("size", "expected"),
    [
        (0, 0x9AE16A3B2F90404F),
        (1, 0xBEC09CC447469D8B),
        (2, 0x16F8263645A8ECF5),
        (3, 0x40B4412E33EEFD64),
        (4, 0xF3C7EE05197A7B92),
        (5, 0x156112F7C93E5CB3),
        (7, 0x4FEF0B39C12AA9A4),
        (8, 0xC97ECBC1E9D2626),
        (9, 0xE51CF38098A5BFFF),
        (15, 0x2CA35F0A039B4F1B),
        (16, 0x7EDA0ED8C837A168),
        (17, 0xC9518FE63EBF6127),
        (24, 0x310064A8DE2C42D2),
        (31, 0xBD5CA6EE28FC43CB),
        (32, 0xA53F806F23A314E8),
        (33, 0xC24F9D7CE864F0E9),
        (48, 0xA77873935894901F),
        (63, 0x9643C13FC68D469C),
        (64, 0x566266CB579ECA2),
        (65, 0x77E0867714E6B0E4),
        (100, 0x9E17C36FE4A61B08),
        (127, 0xCAA19A12C8273B7E),
        (128, 0x666823960B3AC271),
        (129, 0x98206B8579BCA083),
        (192, 0x3FB42D06DD42F727),
        (193, 0x9A1776A82B94F2B6),
        (256, 0xE23028839AB705A1),
        (300, 0xDFBCED116079AF13),
    ],
)
def test_fingerprints(size: int, expected: int) -> None:
    assert fingerprint64(DATA[:size]) == expected
