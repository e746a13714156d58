"""Harbor's verifier writes the value that the task has chosen."""

import json

import pytest

from drillyard.integrations.harbor import container
from drillyard.model.tape import EndEvent
from tests.support.graded_tapes import mitigated


@pytest.mark.parametrize(("choice", "expected"), [("pass", 0), ("score", 0), ("training", 0.18)])
def test_only_the_training_reward_credits_a_repair_without_a_diagnosis(monkeypatch, tmp_path, choice, expected):
    events = mitigated().until(50, EndEvent(at=50))
    (tape := tmp_path / "tape.jsonl").write_text("".join(f"{event.line()}\n" for event in events))
    monkeypatch.setattr(container, "TAPE", tape)
    monkeypatch.setattr(container, "REWARD", tmp_path / "reward.txt")
    monkeypatch.setenv(container.REWARD_VARIABLE, choice)

    container.main(["grade"])

    assert float((tmp_path / "reward.txt").read_text()) == expected
    assert json.loads((tmp_path / "reward.json").read_text())["reward"] == expected
