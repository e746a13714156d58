"""The number of voters that placement rules require."""

import pytest

from drillyard.model.placement_rules import PlacementRule, RequiredVoters

DEFAULT = PlacementRule(0, "pd", 0, "default", 3)
TABLE = {"start": b"b", "end": b"d"}


@pytest.mark.parametrize(
    ("rule", "voters"),
    [
        (PlacementRule(0, "pd", 1, "more", 2, **TABLE), 5),
        (PlacementRule(120, "tiflash", 0, "copy", 2, **TABLE, is_learner=True), 3),
        (PlacementRule(0, "pd", 1, "later", 1, **TABLE, overrides_rules=True), 1),
        (PlacementRule(0, "pd", 0, "before-default", 1, **TABLE, overrides_rules=True), 4),
        (PlacementRule(40, "other", 0, "own-group-only", 2, **TABLE, overrides_rules=True), 5),
        (PlacementRule(40, "policy", 0, "later", 2, **TABLE, overrides_groups=True), 2),
        (PlacementRule(-1, "policy", 0, "earlier", 2, **TABLE, overrides_groups=True), 5),
    ],
)
def test_a_rule_applies_only_to_its_range(rule, voters):
    required = RequiredVoters.from_rules([rule, DEFAULT])
    regions = ((b"", b"b"), (b"b", b"c"), (b"c", b"d"), (b"d", b""), (b"", b""))
    assert [required.for_region(*region) for region in regions] == [3, voters, voters, 3, min(3, voters)]


def test_neighbouring_ranges_with_the_same_count_are_merged():
    tables = [PlacementRule(0, "pd", 1, str(at), 2, bytes([at]), bytes([at + 1])) for at in range(1, 9)]
    assert RequiredVoters.from_rules([DEFAULT, *tables]).ranges_above_minimum() == [(b"\1", b"\x09", 2)]
