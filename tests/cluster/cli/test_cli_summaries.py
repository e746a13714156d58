"""Summary lines agree with the counts that they report."""

from types import SimpleNamespace

import pytest

from drillyard.cli.commands.loads import format_data_check


@pytest.mark.parametrize(
    ("lost", "unreadable", "expected"),
    [
        (0, 0, "1 acknowledged write, none lost"),
        (0, 1, "1 acknowledged write, check incomplete, 1 record could not be read"),
        (1, 2, "1 acknowledged write, 1 lost, 2 records could not be read"),
    ],
)
def test_load_reports_no_loss_only_if_every_record_was_read(lost, unreadable, expected):
    assert (
        format_data_check(SimpleNamespace(acknowledged=1, unknown=0, wrong=0, lost=lost, undecided=unreadable))
        == expected
    )
