"""Reuse the results of connectivity probes while the runtime guarantees that no link has changed.

Only a simulated network can give this guarantee (see `MemberRoute.intact_network_version`). On any other network,
every probe runs every time. A result that shows a problem is never reused. A reused result keeps its timestamps.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from drillyard.model.observation import ObservedLinks, ObservedPdHealth, Reading

NetworkVersion = Callable[[], int | None]


class ConnectivityCache:
    """The latest results of one group of probes."""

    def __init__(self, network_version: NetworkVersion) -> None:
        self.network_version = network_version
        self._version: int | None = None  # the network's version when the probes began; None if they must run again
        self._inputs: object = None
        self._readings: Sequence[Reading] = ()

    @property
    def is_current(self) -> bool:
        return self._version is not None and self._version == self.network_version()

    def get(self, inputs: object) -> Sequence[Reading] | None:
        """Return the results if they still hold. `inputs` must cover all that they depend on, except the network."""
        return self._readings if self.is_current and inputs == self._inputs else None

    def put(self, version: int | None, inputs: object, readings: Sequence[Reading]) -> None:
        """Save the results of probes that began at this network version."""
        self._version = version if all(map(_shows_no_problem, readings)) else None
        self._inputs, self._readings = inputs, readings


def _shows_no_problem(reading: Reading) -> bool:
    if isinstance(reading.answer, ObservedPdHealth):
        return all(is_healthy for _, is_healthy in reading.answer.healthy)
    return isinstance(reading.answer, ObservedLinks) and not reading.answer.cut and not reading.answer.slow
