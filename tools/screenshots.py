"""Take the terminal and dashboard screenshots in docs/shots/.

Each terminal screenshot runs a real command against its own temporary cluster.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tools import dashboard_screenshots
from tools.terminal import Frame, capture_frames, frame_text, render_svg

ROOT = Path(__file__).resolve().parents[1]
SHOTS = ROOT / "docs" / "shots"


@dataclass(frozen=True, slots=True)
class TerminalScreenshot:
    """The definition of a terminal screenshot.

    `typed` is the command to show, and `before` is a shell script that sets up the cluster. The screenshot is the
    first frame that matches the regex `moment`, or the last frame if `moment` is empty.
    """

    name: str
    typed: str
    before: str = ""
    moment: str = ""


# Kill a store without using Drillyard, then wait until the cluster serves requests again.
KILL_9 = """
kill -9 "$(./yard status --json | python3 -c '
import json, sys
print(next(one["pid"] for one in json.load(sys.stdin)["deployment"]["members"] if one["name"] == "tikv1"))')"
until ./yard verify 2>&1 | grep -q 'data-path *passed'; do :; done
"""
# Start a cluster and make tikv0 the region leader, so that killing tikv0 causes an outage.
LED_BY_TIKV0 = r"""
leader() {
    ./yard status --json | python3 -c '
import json, sys, urllib.request
status = json.load(sys.stdin)["deployment"]
endpoint = status["pd_endpoints"][0]
def ask(path):
    return json.load(urllib.request.urlopen(f"http://{endpoint}/pd/api/v1/{path}"))
leads = ask("regions")["regions"][0]["leader"]["store_id"]
where = next(one["store"]["address"] for one in ask("stores")["stores"] if one["store"]["id"] == leads)
print(next(one["name"] for one in status["members"] if one["addresses"]["client"] == where))'
}
./yard up
until [ "$(leader)" = tikv0 ]; do
    ./yard restart "$(leader)"
    ./yard verify --wait
done
"""
TERMINAL_SCREENSHOTS = (
    TerminalScreenshot("up-starting", "./yard up", moment=r"timestamps +passed(.*\n)+.*replicated +(failed|unknown)"),
    TerminalScreenshot("up", "./yard up"),
    TerminalScreenshot("failure", "./yard verify", before=f"./yard up{KILL_9}"),
    TerminalScreenshot("outage", "./yard kill tikv0 --measure", before=LED_BY_TIKV0),
    TerminalScreenshot("two-killed", "./yard verify", before="./yard up\n./yard kill tikv1\n./yard kill tikv2"),
)
NAMES = (*(shot.name for shot in TERMINAL_SCREENSHOTS), *dashboard_screenshots.SIZES)


def take_screenshots(names: list[str]) -> int:
    unknown = sorted({*names} - {*NAMES})
    if unknown:
        print(f"error: unknown screenshot {unknown[0]!r}; choose from: {', '.join(NAMES)}", file=sys.stderr)
        return 2
    SHOTS.mkdir(exist_ok=True)
    for shot in TERMINAL_SCREENSHOTS:
        if shot.name in names:
            path = SHOTS / f"{shot.name}.svg"
            path.write_text(render_svg(shot.typed, capture_frame(shot)), encoding="utf-8")
            print(f"captured {path.relative_to(ROOT)}")
    pages = [name for name in dashboard_screenshots.SIZES if name in names]
    if pages:
        with _temporary_home() as environment:
            _run_script("./yard up", environment)
            dashboard_screenshots.take_screenshots(pages, SHOTS, ROOT, environment)
        print(f"captured {', '.join(pages)}")
    return 0


@contextmanager
def _temporary_home() -> Iterator[dict[str, str]]:
    """Yield an environment with a temporary DRILLYARD_HOME, and remove its cluster on exit."""
    with tempfile.TemporaryDirectory(prefix="yard-") as home:
        environment = {**os.environ, "DRILLYARD_HOME": home}
        try:
            yield environment
        finally:
            _run_script("./yard down --delete-data --if-exists", environment)


def capture_frame(shot: TerminalScreenshot) -> Frame:
    with _temporary_home() as environment:
        if shot.before:
            _run_script(shot.before, environment)
        frames = capture_frames(["sh", "-c", shot.typed], environment, ROOT)
    moments = [frame for frame in frames if re.search(shot.moment, frame_text(frame))] if shot.moment else frames[-1:]
    if not moments:
        raise SystemExit(
            f"{shot.name}: no frame matched {shot.moment!r}; the last frame was:\n{frame_text(frames[-1])}"
        )
    return moments[0]


def _run_script(script: str, environment: Mapping[str, str]) -> None:
    done = subprocess.run(["sh", "-eu"], input=script, cwd=ROOT, env=environment, capture_output=True, text=True)
    if done.returncode:
        raise SystemExit(f"script failed: {script}\n{done.stdout}{done.stderr}")
