"""Folders of a user's drill files."""

from collections.abc import Mapping
from pathlib import Path

from drillyard.drills import catalogue

TEMPLATE = catalogue.TEMPLATE.read_text()


def write_folder(folder: Path, drills: Mapping[str, str]) -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in drills.items():
        (folder / f"{name}.toml").write_text(text)
    return folder


def write_combination(folder: Path, combines: str = ".") -> Path:
    """Write two drills that can be combined and the drill `pair` that combines them, and return the path of `pair`."""
    parts = {"my-store": catalogue.read_source("port-taken"), "my-pd": catalogue.read_source("pd-port-blocked")}
    write_folder(folder / combines, parts)
    return write_folder(folder, {"pair": f'format = 2\ntitle = "Two"\ncombines = "{combines}"\n'}) / "pair.toml"
