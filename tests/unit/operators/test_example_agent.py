"""Tests how examples/agent.py retries requests to its model."""

import http.client
import io
import runpy
import urllib.error

import pytest

from tests.support.program_run import EXAMPLES


def http_error(status, retry_after=None):
    return urllib.error.HTTPError("url", status, "failure", {"Retry-After": retry_after}, io.BytesIO())


@pytest.mark.parametrize(
    ("errors", "pauses", "code"),
    [
        ([http_error(429, "45"), http_error(503, "Thu, 01 Jan 1970 00:01:00 GMT")], [45, 60], None),
        ([TimeoutError(), http.client.IncompleteRead(b""), http_error(500, "soon")], [2, 4, 8], None),
        ([ConnectionResetError()] * 9, [2, 4, 8, 16, 32], 75),
        ([http_error(429, "3600")], [180], None),
        ([http_error(401)], [], "the model API returned HTTP 401: "),
    ],
)
def test_retries(monkeypatch, errors, pauses, code):
    remaining, slept, exited_with = iter(errors), [], None

    def urlopen(request, timeout):
        for error in remaining:
            raise error
        return io.BytesIO(b'{"choices": [{"message": {"content": "hello"}}]}')

    for name in ("DRILLYARD_SESSION", "OPENAI_BASE_URL"):
        monkeypatch.setenv(name, "http://127.0.0.1/")
    call_model = runpy.run_path(str(EXAMPLES / "agent.py"))["call_model"]
    with monkeypatch.context() as patch:
        patch.setattr("urllib.request.urlopen", urlopen)
        patch.setattr("time.sleep", slept.append)
        patch.setattr("time.time", lambda: 0)
        try:
            assert call_model("model", [], []) == {"content": "hello"}
        except SystemExit as error:
            exited_with = error.code
    assert (slept, exited_with) == (pauses, code)
