"""Entry point of `./yard docs`: build the site, regenerate pages or take screenshots."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys

from tools import pages, screenshots


def main() -> int:
    parser = argparse.ArgumentParser(prog="./yard docs", description="Build Drillyard's documentation.")
    commands = parser.add_subparsers(dest="command", metavar="COMMAND")
    commands.add_parser("build", help="build the site into site/, treating warnings as errors (default)")
    commands.add_parser("pages", help="update the files generated from the source code and bench/results")
    taken = commands.add_parser("shots", help="retake the screenshots in docs/shots/")
    taken.add_argument("shot", nargs="*", metavar="SHOT", help=f"any of {', '.join(screenshots.NAMES)} (default: all)")
    options = parser.parse_args()
    if options.command == "pages":
        return pages.update_stale_files()
    if options.command == "shots":
        return screenshots.take_screenshots(options.shot or list(screenshots.NAMES))
    return build()


def build() -> int:
    """Build the site and return an exit code. Fail if any generated file is out of date."""
    for path in pages.stale_files():
        print(f"{path.relative_to(pages.ROOT)} is out of date; run ./yard docs pages", file=sys.stderr)
    if pages.stale_files():
        return 1
    # Silence the theme's warning about MkDocs 2, which this project does not use.
    environment = {**os.environ, "NO_MKDOCS_2_WARNING": "1"}
    mkdocs = [sys.executable, "-m", "mkdocs", "build", "--strict", "--clean"]  # --quiet would disable --strict
    return subprocess.run(mkdocs, cwd=pages.ROOT, env=environment).returncode


if __name__ == "__main__":
    sys.exit(main())
