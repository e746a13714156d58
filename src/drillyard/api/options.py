"""`ClusterOptions`, which describes the cluster to start, and its conversion into a runtime request."""

from __future__ import annotations

import os
import secrets
from dataclasses import dataclass
from pathlib import Path
from typing import TypedDict

from drillyard.health.report import ProgressListener
from drillyard.inputs.limits import BadInput
from drillyard.inputs.quantities import Duration, parse_timeout
from drillyard.model.deployment import DEFAULT_NAME
from drillyard.model.topology import Profile, Topology, TopologyError, TopologyProblem
from drillyard.runtimes.contract import TIMEOUT_S, ContainerImages, UpRequest
from drillyard.runtimes.registry import entry_named


@dataclass(frozen=True, slots=True)
class ClusterOptions:
    """Options for starting a cluster. They correspond to the options of `drillyard up`.

    Leave `pd`, `tikv`, `profile` and `topology` unset to start an existing cluster unchanged.
    """

    pd: int | None = None
    tikv: int | None = None
    profile: str | None = None
    topology: Topology | str | os.PathLike[str] | None = None
    pd_binary: str | None = None
    tikv_binary: str | None = None
    timeout_s: Duration = TIMEOUT_S
    runtime: str | None = None
    version: str | None = None
    pd_image: str | None = None
    tikv_image: str | None = None
    port: int | None = None
    relays: bool = False
    context: str | None = None
    namespace: str | None = None

    def request(self, name: str) -> UpRequest:
        try:
            timeout_s = parse_timeout(self.timeout_s)
        except BadInput as error:
            raise TopologyError([TopologyProblem("timeout", error.problem, error.fix)]) from None
        if not timeout_s > 0:
            wrong = f"must be greater than 0, got {timeout_s:g}"
            raise TopologyError([TopologyProblem("timeout", wrong, "give a number of seconds")])
        return UpRequest(
            name=name,
            topology=self._topology(),
            pd_binary=self.pd_binary,
            tikv_binary=self.tikv_binary,
            timeout_s=timeout_s,
            runtime=self.runtime,
            images=self._images(),
            port=self.port,
            relays=self.relays,
            context=self.context,
            namespace=self.namespace,
            version=self.version,
        )

    def _images(self) -> ContainerImages | None:
        if self.version is None and self.pd_image is None and self.tikv_image is None:
            return None
        tagged = ContainerImages.of_version(self.version)
        return ContainerImages(self.pd_image or tagged.pd, self.tikv_image or tagged.tikv)

    def _topology(self) -> Topology | None:
        counts = (self.pd, self.tikv, self.profile)
        if self.topology is not None and any(value is not None for value in counts):
            problem = TopologyProblem(
                "topology", "a topology cannot be combined with member counts or a profile", "give one or the other"
            )
            raise TopologyError([problem])
        if isinstance(self.topology, Topology):
            return self.topology
        if self.topology is not None:
            return _read_topology(Path(self.topology), default_profile(self.runtime))
        if all(value is None for value in counts):
            return None
        pd, tikv = (3 if count is None else count for count in (self.pd, self.tikv))
        if tikv == 0:
            raise TopologyError([TopologyProblem("tikv", "0 TiKV members", "give a number from 1 to 50")])
        return Topology.of(pd, tikv, _parse_profile(self.profile or default_profile(self.runtime).value))


class ClusterKwargs(TypedDict, total=False):
    """The fields of `ClusterOptions`, as keyword arguments."""

    pd: int | None
    tikv: int | None
    profile: str | None
    topology: Topology | str | os.PathLike[str] | None
    port: int | None
    pd_binary: str | None
    tikv_binary: str | None
    relays: bool
    timeout_s: Duration
    runtime: str | None
    version: str | None
    pd_image: str | None
    tikv_image: str | None
    context: str | None
    namespace: str | None


class ContextKwargs(ClusterKwargs, total=False):
    """All keyword arguments of `cluster` and `cluster_sync`."""

    keep: bool
    home: str | os.PathLike[str] | None
    listener: ProgressListener | None


def unique_name(stem: str) -> str:
    """Return a unique cluster name that starts with `stem`."""
    return f"{stem}-{secrets.token_hex(4)}"


def _read_topology(path: Path, usual: Profile) -> Topology:
    from drillyard.inputs.files import read_text
    from drillyard.inputs.topology_file import parse_topology

    try:
        text = read_text(path)
    except BadInput as error:
        raise TopologyError([TopologyProblem("topology", error.problem, error.fix)]) from error
    return parse_topology(text, str(path), usual)


def default_profile(runtime: str | None) -> Profile:
    """Return the runtime's default timing profile."""
    return entry_named(runtime).profile


def render_compose(wanted: ClusterOptions, *, monitoring: bool = False, net_admin: bool = False) -> str:
    """Render a Compose file. With default options, the result is subjects/tikv/docker-compose.yaml."""
    from drillyard.monitoring.compose_services import monitoring_services
    from drillyard.runtimes.compose import compose_file

    topology = wanted.request(DEFAULT_NAME).topology or compose_file.default_topology()
    return compose_file.render(topology, monitoring_services(topology) if monitoring else (), net_admin=net_admin)


def render_kubernetes(wanted: ClusterOptions, name: str) -> str:
    """Render the Kubernetes manifests that `up` would apply for a new cluster called `name`."""
    from drillyard.runtimes.home import check_name
    from drillyard.runtimes.kubernetes import manifests, pod_settings
    from drillyard.runtimes.yaml_text import dump_documents

    request = wanted.request(check_name(name))
    topology = request.topology or Topology.of(profile=default_profile(wanted.runtime))
    settings = pod_settings.resolve_settings(pod_settings.PodSettings(), request.images)
    return dump_documents(manifests.build_objects(name, topology, settings, request.namespace))


def _parse_profile(name: str) -> Profile:
    try:
        return Profile(name)
    except ValueError:
        known = " or ".join(profile.value for profile in Profile)
        raise TopologyError([TopologyProblem("profile", f"unknown profile {name!r}", f"use {known}")]) from None
