"""The options of a cluster that is brought up: one table for the command line, the Python API and pytest.

The names are the fields of `api.Wanted`. Standard library only: every pytest of an environment with drillyard
imports it.
"""

from __future__ import annotations

from typing import NamedTuple


class Option(NamedTuple):
    name: str
    type: type
    metavar: str | None  # None: a flag without a value
    about: str
    default: float | None = None
    is_file: bool = False

    @property
    def is_duration(self) -> bool:
        return self.name.endswith("_s")

    @property
    def flag(self) -> str:
        return self.name.removesuffix("_s").replace("_", "-")


SHAPE = (
    Option("pd", int, "N", "Number of PD members (3)."),
    Option("tikv", int, "N", "Number of TiKV members (3)."),
    Option("topology", str, "FILE", "A topology file (TOML).", is_file=True),
    Option("profile", str, "NAME", "Timings: laptop or upstream."),
)
IMAGES = (
    Option("version", str, "TAG", "Version of both images."),
    Option("pd_image", str, "IMAGE", "The image of PD."),
    Option("tikv_image", str, "IMAGE", "The image of TiKV."),
)
WANTED = (
    *SHAPE,
    Option("port", int, "PORT", "Client port of the first PD; the others follow."),
    Option("pd_binary", str, "FILE", "Run this real pd-server.", is_file=True),
    Option("tikv_binary", str, "FILE", "Run this real tikv-server.", is_file=True),
    Option("relays", bool, None, "Put relays before real servers, for link faults.", default=False),
    Option("runtime", str, "NAME", "What runs it: local, compose, kubernetes; for drills also virtual."),
    Option("context", str, "NAME", "The context of Kubernetes; it is remembered."),
    *IMAGES,
    Option("timeout_s", float, "DURATION", "How long to wait for all gates.", default=60.0),
)
