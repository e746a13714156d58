"""A trainer's own mistakes raise errors before any process starts."""

import pytest

import drillyard


@pytest.mark.parametrize(
    ("drill", "options", "message"),
    [
        ("store-lots", {}, "did you mean store-lost"),
        (None, {}, "None is not a drill"),
        ("store-lost", {"dialect": "antropic"}, "did you mean anthropic"),
        ("store-lost", {"max_calls": 0}, "at least 1 call"),
        ("store-lost", {"grade": "all"}, "unknown grading mode"),
        ("shift-1", {"time_limit_s": 60}, "sets its own time limit"),
    ],
)
def test_invalid_options_are_refused(drill, options, message):
    with pytest.raises(drillyard.Misuse, match=message):
        drillyard.Environment(drill, **options)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        *(({"seed": seed}, "invalid seed") for seed in (-1, 1.5, "1", True, 10**16)),
        ({"calls": "logs"}, "not a list of calls"),
        ({"calls": 3}, "not a list of calls"),
        ({"calls": [("members", {}), "ab"]}, "call 2 is not a name with arguments"),
    ],
)
def test_an_invalid_reset_is_refused(arguments, message):
    with pytest.raises(drillyard.Misuse, match=message):
        drillyard.Environment("store-lost").reset(**arguments)


def test_only_the_tools_exist_before_the_first_reset():
    env = drillyard.Environment("store-lost")
    assert "logs" in [tool["name"] for tool in env.tools]
    assert (env.seed, env.calls, env.grade, env.tape) == (None, [], None, None)
    for call in (env.finish, lambda: env.step("members")):
        with pytest.raises(drillyard.Misuse, match="call reset"):
            call()
