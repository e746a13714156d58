"""The faults of a drill are not shown before its end."""

from __future__ import annotations

from pathlib import Path

from drillyard.drills.secrecy import hides_faults, hiding_faults, shown_faults
from drillyard.faults.ledger import Intent, opened
from drillyard.runtimes.home import Home


def test_faults_are_hidden_until_the_trial_ends(tmp_path: Path) -> None:
    home = Home(tmp_path)
    for name in ("drill", "other"):
        home.directory(name).mkdir(parents=True)
    with opened(tmp_path) as ledger:
        for name in ("drill", "other"):
            ledger.intend(Intent(name, "kill", "tikv1", {}, None, ("tikv1",), {}))
        with hiding_faults(home, "drill"):
            assert shown_faults(home, ledger, "drill", 0.0) == ()
            assert len(shown_faults(home, ledger, "other", 0.0)) == 1
        assert len(shown_faults(home, ledger, "drill", 0.0)) == 1


def test_a_trial_that_was_killed_hides_nothing(tmp_path: Path) -> None:
    home = Home(tmp_path)
    home.directory("drill").mkdir(parents=True)
    with hiding_faults(home, "drill"):
        assert hides_faults(home, "drill")
    assert list(home.directory("drill").iterdir())
    assert not hides_faults(home, "drill")
