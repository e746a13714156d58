"""The causes that a diagnosis can name: those that `verify` names, and those that leave every gate open."""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.judge.causes import CATALOGUE, UNKNOWN

EVICTED = "leaders-evicted"
_WITHOUT_A_GATE = {
    EVICTED: "A scheduler keeps region leaders away from a store that is well.",
    "link-slow": "Messages between members, or to clients, are late.",
    "locks-left": "A transaction of a client that is gone still locks keys.",
}
CAUSES: Mapping[str, str] = {known.name: known.shows for known in CATALOGUE if known.name != UNKNOWN} | _WITHOUT_A_GATE
