"""Operate the dashboard or a report as a person does, with real mouse and keyboard events on labelled controls."""

from __future__ import annotations

import json
import time
from typing import Any

from tools.browser import Browser

TIMEOUT_S = 120.0
KEY_CODES = {"Tab": 9, "Enter": 13, "Escape": 27}
# Returns the centre of the first enabled control with this label, if nothing covers it.
_FIND = """((label, within) => {
  const labels = one => [one.getAttribute('aria-label'), one.name, one.innerText, one.querySelector('b')?.innerText]
  const found = [...document.querySelectorAll(`${within} :is(a, button, input, label, summary)`)]
    .find(one => one.checkVisibility() && !one.disabled && labels(one).some(text => text?.trim() === label))
  if (!found) return null
  found.scrollIntoView({ block: 'nearest' })
  const box = found.getBoundingClientRect(), x = box.x + box.width / 2, y = box.y + box.height / 2
  return found.contains(document.elementFromPoint(x, y)) && { x, y }
})"""


class DashboardPage:
    def __init__(self, browser: Browser) -> None:
        self.browser = browser

    def wait(self, expression: str) -> Any:
        """Wait until the JavaScript expression is truthy, and return its value."""
        deadline = time.monotonic() + TIMEOUT_S
        while not (value := self.browser.evaluate(expression)):
            if time.monotonic() > deadline or any("exceptionDetails" in one for one in self.browser.complaints):
                raise TimeoutError(f"{expression[-200:]}\n{self.browser.complaints[:2]}\n{self.text()}")
            time.sleep(0.2)
        return value

    def text(self, selector: str = "body") -> str:
        return str(self.browser.evaluate(f"document.querySelector({json.dumps(selector)})?.innerText"))

    def see(self, text: str, within: str = "body") -> None:
        self.wait(f"document.querySelector({json.dumps(within)})?.innerText.includes({json.dumps(text)})")

    def click(self, *labels: str, within: str = "body") -> None:
        for label in labels:
            place = self.wait(f"{_FIND}({json.dumps(label)}, {json.dumps(within)})")
            for kind in ("mousePressed", "mouseReleased"):
                self.browser.send_command("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **place)

    def drag(self, selector: str, start: float, end: float) -> None:
        """Drag across an element, between two fractions of its width."""
        box = self.wait(f"document.querySelector({json.dumps(selector)})?.getBoundingClientRect().toJSON()")
        for kind, share in (("mousePressed", start), ("mouseMoved", end), ("mouseReleased", end)):
            place = {"x": box["x"] + share * box["width"], "y": box["y"] + box["height"] / 2}
            self.browser.send_command("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **place)

    def fill(self, label: str, text: str) -> None:
        self.click(label)
        self.browser.evaluate("document.activeElement.select()")
        self.browser.send_command("Input.insertText", text=text)

    def press(self, key: str) -> None:
        text = "\r" if key == "Enter" else ""
        for kind in ("keyDown", "keyUp"):
            self.browser.send_command(
                "Input.dispatchKeyEvent", type=kind, key=key, text=text, windowsVirtualKeyCode=KEY_CODES[key]
            )

    def open_view(self, name: str) -> None:
        """Click an entry of the navigation, and wait until all of the view's data has arrived."""
        self.click(name, within="nav")
        self.see(name, "h1")
        self.wait_until_loaded()

    def wait_until_loaded(self) -> None:
        self.wait("!document.body.innerText.includes('Loading…')")

    def confirm(self) -> None:
        """Confirm the open action, accepting its risk if it has one, and close the dialog."""
        self.wait("document.querySelector('dialog')?.innerText.includes('Estimating') === false")
        if "I accept this risk" in self.text("dialog"):
            self.click("I accept this risk")
        self.click("Confirm")
        self.see("Done.", "dialog")
        self.click("Close")

    def diagnose(self, cause: str, *members: str) -> None:
        self.fill("Search causes", cause)
        self.click(cause, *members, "Submit diagnosis", within="aside")
        self.see(f"Submitted: {cause}")

    def finish(self, resolution: str) -> str:
        """Wait until no alert is firing, end the drill, and return the text of the report."""
        self.wait("!document.querySelector('.alerts').innerText.includes('firing')")
        self.click(resolution, "End the drill")
        return str(self.wait("document.querySelector('iframe')?.contentDocument.body?.innerText"))
