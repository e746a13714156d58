"""Slows down the drills whose incident would otherwise be over before a person has looked at it.

Times also appear in a drill's notices and explanations, so the changes are made to the text of its file. `pd-blip` is
left as it is, because its lesson is that the incident is already over.
"""

from __future__ import annotations

from itertools import count

from drillyard.drills import catalogue

REPLACEMENTS = {
    "live-batch": {"for_s = [70, 90]": "for_s = [280, 300]", "allowance_s = ": "allowance_s = 230 # instead of "},
    "long-recovery": {
        "region_ms = [4000, 4500]": "region_ms = [13000, 14000]",
        "settles_s = 120": "settles_s = 360",
        "a minute": "several minutes",
        "allowance_s = ": "allowance_s = 36 # instead of ",
    },
    "host-in-repair": {
        "for_s = [200, 215]": "for_s = [440, 455]",
        '"3m"': '"7m"',
        "three minutes": "seven minutes",
        "within four": "within eight",
        "allowance_s = ": "allowance_s = 60 # instead of ",
    },
}
BRIEF_S = 30  # a fault that ends this soon only sets the scene


def paced_source(name: str) -> str | None:
    """Return the slower version of a drill's file, or None if the drill needs none."""
    if name not in REPLACEMENTS:
        return None
    text = catalogue.read_source(name)
    for old, new in REPLACEMENTS[name].items():
        text = text.replace(old, new)
    return text


def heals_itself(name: str, seed: int) -> bool:
    faults = (fault for fault in catalogue.load(name, seed).faults if not fault.is_noise)
    return any((fault.for_s or 0) > BRIEF_S or fault.kind == "slow-start" for fault in faults)


def suitable_seed(name: str, seed: int) -> int:
    """Return `seed` or, for a built-in combined drill, the next seed whose incidents both last."""
    if catalogue.suite_of(name) in ("", *catalogue.GENERATED_SUITES) or not catalogue.is_combined(name):
        return seed
    return next(one for one in count(seed) if not heals_itself(name, one))
