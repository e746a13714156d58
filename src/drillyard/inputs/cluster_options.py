"""The options for starting a cluster, shared by the CLI, the Python API and the pytest plugin.

The names match the fields of `api.ClusterOptions`. Import only the standard library here, because every pytest run
loads this module once Drillyard is installed.
"""

from __future__ import annotations

from typing import NamedTuple


class Option(NamedTuple):
    name: str
    type: type
    metavar: str | None  # None for a flag that takes no value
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
    Option("pd", int, "N", "Number of PD members (default: 3)."),
    Option("tikv", int, "N", "Number of TiKV members (default: 3)."),
    Option("topology", str, "FILE", "TOML file that describes the members and their settings.", is_file=True),
    Option("profile", str, "NAME", "Timing profile: laptop (short timeouts) or upstream (the PD and TiKV defaults)."),
)
_IMAGE_NAMES = (
    Option("pd_image", str, "IMAGE", "Container image for PD."),
    Option("tikv_image", str, "IMAGE", "Container image for TiKV."),
)
IMAGES = (Option("version", str, "TAG", "Tag of the PD and TiKV container images."), *_IMAGE_NAMES)
WANTED = (
    *SHAPE,
    Option("port", int, "PORT", "Client port of the first PD member. The other PD members use the ports after it."),
    Option("pd_binary", str, "FILE", "Run this pd-server binary instead of the emulator.", is_file=True),
    Option("tikv_binary", str, "FILE", "Run this tikv-server binary instead of the emulator.", is_file=True),
    Option(
        "relays",
        bool,
        None,
        "Put proxies in front of real servers, to allow network faults and slow disks.",
        default=False,
    ),
    Option(
        "runtime",
        str,
        "NAME",
        "Where the members run: local, compose or kubernetes. Drills also accept virtual (simulated time).",
    ),
    Option("context", str, "NAME", "Kubernetes context. Later commands on this cluster reuse it."),
    Option("namespace", str, "NAME", "Existing Kubernetes namespace to run in (default: create one)."),
    Option("version", str, "TAG", "Run real PD and TiKV of this version, such as v8.5.5, from TiUP or as images."),
    *_IMAGE_NAMES,
    Option("timeout_s", float, "DURATION", "How long to wait for the health checks to pass.", default=60.0),
)
