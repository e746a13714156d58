"""The pods' images, resources and policies, and the environment variables that set them."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from typing import TypeVar

from msgspec import Struct, field

from drillyard.errors import Misuse
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.quantities import parse_bytes
from drillyard.model.topology import Role
from drillyard.runtimes.containers import IMAGES, MEMORY
from drillyard.runtimes.contract import ContainerImages

NONE = "-"  # clears a saved list
_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")
_TAINT = re.compile(
    r"(?P<key>[^\W_][\w./-]*)(=(?P<value>[\w.-]*))?(:(?P<effect>NoSchedule|PreferNoSchedule|NoExecute))?", re.ASCII
)

T = TypeVar("T")


class PodSettings(Struct, frozen=True):
    """A memory or CPU value of 0 means none, and an empty storage class selects the default."""

    images: dict[Role, str] = field(default_factory=lambda: dict(IMAGES))
    memory: dict[Role, int] = field(default_factory=lambda: {role: parse_bytes(MEMORY[role]) for role in Role})
    volume_bytes: int = 10 << 30
    storage_class: str = ""
    cpu_request: dict[Role, int] = field(default_factory=lambda: dict.fromkeys(Role, 100))  # in millicores
    cpu_limit: dict[Role, int] = field(default_factory=lambda: dict.fromkeys(Role, 0))
    user: int = 1000  # the user and group ID, or 0 for the image's own user
    is_user_tentative: bool = False  # `user` is the default, and becomes 0 if it cannot write to the volumes
    pull_secrets: tuple[str, ...] = ()
    tolerations: tuple[dict[str, str], ...] = ()


def resolve_settings(before: PodSettings, images: ContainerImages | None) -> PodSettings:
    """Apply the environment variables and requested images to the settings. Raises Misuse for invalid values."""
    asked = {Role.PD: images and images.pd, Role.TIKV: images and images.tikv}
    settings = PodSettings(
        images={role: asked[role] or image for role, image in _read_per_role("IMAGE", str, before.images).items()},
        memory=_read_per_role("MEMORY", parse_bytes, before.memory),
        volume_bytes=_read("VOLUME_SIZE", parse_bytes, before.volume_bytes) or before.volume_bytes,
        storage_class=_read("STORAGE_CLASS", _parse_name, before.storage_class),
        cpu_request=_read_per_role("CPU", _parse_millicores, before.cpu_request),
        cpu_limit=_read_per_role("CPU_LIMIT", _parse_millicores, before.cpu_limit),
        user=_read("POD_USER", _parse_user, before.user),
        is_user_tentative=before.is_user_tentative and not os.environ.get("POD_USER"),
        pull_secrets=_read("PULL_SECRETS", _list_of(_parse_name), before.pull_secrets),
        tolerations=_read("TOLERATIONS", _list_of(_parse_toleration), before.tolerations),
    )
    for role in Role:
        if 0 < settings.cpu_limit[role] < (request := settings.cpu_request[role]):
            raise Misuse(f"{role.name}_CPU_LIMIT is below the request of {request}m", f"lower {role.name}_CPU too")
    return settings


def _read(variable: str, parse: Callable[[str], T], default: T) -> T:
    try:
        return parse(os.environ[variable]) if os.environ.get(variable) else default
    except BadInput as error:
        raise Misuse(f"{variable}: {error.problem}", error.fix) from None


def _read_per_role(suffix: str, parse: Callable[[str], T], defaults: dict[Role, T]) -> dict[Role, T]:
    return {role: _read(f"{role.name}_{suffix}", parse, defaults[role]) for role in Role}


def _list_of(parse: Callable[[str], T]) -> Callable[[str], tuple[T, ...]]:
    return lambda text: () if text == NONE else tuple(map(parse, dict.fromkeys(map(str.strip, text.split(",")))))


def _parse_name(text: str) -> str:
    if not _NAME.fullmatch(text):
        raise BadInput(f"{short_repr(text)} is not a valid name", "use the name that `kubectl get` shows")
    return text


def _parse_millicores(text: str) -> int:
    if not re.fullmatch(r"\d{1,7}m|\d{1,4}|\d{0,4}\.\d{1,3}", text, re.ASCII):
        raise BadInput(f"{short_repr(text)} is not a CPU quantity", "use cores or millicores, such as 2, 0.5 or 500m")
    return int(text[:-1]) if text.endswith("m") else round(float(text) * 1000)


def _parse_user(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,10}", text) or int(text) >= 1 << 31:
        raise BadInput(f"{short_repr(text)} is not a user ID", "use a number, or 0 for the image's own user")
    return int(text)


def _parse_toleration(text: str) -> dict[str, str]:
    if (found := _TAINT.fullmatch(text)) is None:
        raise BadInput(f"{short_repr(text)} is not a taint", "use KEY[=VALUE][:EFFECT], such as team=db:NoSchedule")
    parts = {name: value for name, value in found.groupdict().items() if value}
    return parts | {"operator": "Exists" if found["value"] is None else "Equal"}
