"""Drive headless Chromium through the DevTools protocol, for browser tests and screenshots.

NUL-terminated messages travel over a pair of pipes, so no port or WebSocket is needed. A background thread reads
them, and every wait for a message has a timeout.
"""

from __future__ import annotations

import base64
import contextlib
import json
import os
import queue
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from typing import IO, Any

# Chromium reads commands from file descriptor 3 and writes responses to file descriptor 4.
PIPES = 'exec 3<&0 4>&1 </dev/null >/dev/null; exec "$0" "$@"'
BROWSER_NAMES = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
TIMEOUT_S = 60.0
FLAGS = (
    "--headless=new",
    "--remote-debugging-pipe",
    "--no-sandbox",  # required when running as root in a container
    "--disable-gpu",
    "--disable-dev-shm-usage",  # /dev/shm is small in containers
    "--no-first-run",
    "--disable-extensions",
    "--disable-background-networking",
    "--disable-component-update",
    "--force-color-profile=srgb",
)


class Browser:
    """A headless browser with a single tab. Create it with `browser()`."""

    def __init__(self, to_browser: IO[bytes], from_browser: IO[bytes]) -> None:
        self._command_pipe = to_browser
        self._messages: queue.Queue[dict[str, Any]] = queue.Queue()
        self._last_id = 0
        self._session = ""
        self._is_loaded = False
        self.complaints: list[str] = []  # the page's console messages, log entries and exceptions
        self.requests: list[str] = []
        threading.Thread(target=self._read, args=(from_browser,), daemon=True).start()
        target = self.send_command("Target.createTarget", url="about:blank")["targetId"]
        self._session = self.send_command("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.send_command(f"{domain}.enable")

    def _read(self, from_browser: IO[bytes]) -> None:
        rest = b""
        while chunk := os.read(from_browser.fileno(), 1 << 16):
            *messages, rest = (rest + chunk).split(b"\0")
            for message in messages:
                self._messages.put(json.loads(message))
        self._messages.put({"method": "gone"})

    def send_command(self, method: str, **params: Any) -> dict[str, Any]:
        """Send a DevTools command and return its result, recording any events that arrive in the meantime."""
        self._last_id += 1
        message = {"id": self._last_id, "method": method, "params": params}
        if self._session:
            message["sessionId"] = self._session
        self._command_pipe.write(json.dumps(message).encode() + b"\0")
        self._command_pipe.flush()
        while True:
            answer = self._receive_message()
            if answer.get("id") == self._last_id:
                assert "error" not in answer, (method, answer)
                result: dict[str, Any] = answer["result"]
                return result

    def _receive_message(self) -> dict[str, Any]:
        told = self._messages.get(timeout=TIMEOUT_S)
        assert told.get("method") != "gone", "the browser has exited"
        self._record_event(told.get("method", ""), told.get("params", {}))
        return told

    def _record_event(self, method: str, params: dict[str, Any]) -> None:
        if method == "Page.loadEventFired":
            self._is_loaded = True
        elif method == "Network.requestWillBeSent":
            self.requests.append(params["request"]["url"])
        elif method in ("Runtime.consoleAPICalled", "Runtime.exceptionThrown", "Log.entryAdded"):
            self.complaints.append(json.dumps(params))

    def set_screen(self, width: int, height: int = 900, scheme: str = "light") -> None:
        self.send_command(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False
        )
        self.send_command("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def load_page(self, url: str, width: int, height: int = 900, scheme: str = "light") -> None:
        """Load a page at the given viewport size, after clearing the recorded console messages and requests."""
        self.set_screen(width, height, scheme)
        self._is_loaded = False
        self.complaints.clear()
        self.requests.clear()
        answer = self.send_command("Page.navigate", url=url)
        assert "errorText" not in answer, (url, answer)
        while not self._is_loaded:  # the load event may have arrived before the response
            self._receive_message()

    def evaluate(self, expression: str) -> Any:
        """Evaluate a JavaScript expression in the page and return its value."""
        answer = self.send_command("Runtime.evaluate", expression=expression, returnByValue=True)
        assert "exceptionDetails" not in answer, (expression, answer)
        return answer["result"].get("value")

    def screenshot(self, *, is_whole: bool = True) -> bytes:
        """Return a PNG screenshot of the whole page, or of the viewport if `is_whole` is false."""
        return base64.b64decode(
            self.send_command("Page.captureScreenshot", format="png", captureBeyondViewport=is_whole)["data"]
        )


@contextlib.contextmanager
def browser() -> Iterator[Browser]:
    wanted = os.environ.get("DRILLYARD_BROWSER")
    found = next(filter(None, map(shutil.which, [wanted] if wanted else BROWSER_NAMES)), None)
    assert found, "no browser found; run scripts/browser to install Chromium"
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        command = ["sh", "-c", PIPES, found, *FLAGS, f"--user-data-dir={profile}", "about:blank"]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        ) as process:
            assert process.stdin is not None
            assert process.stdout is not None
            try:
                yield Browser(process.stdin, process.stdout)
            finally:
                process.stdin.close()  # Chromium exits when its command pipe is closed
                try:
                    process.wait(TIMEOUT_S)
                except subprocess.TimeoutExpired:
                    process.kill()
