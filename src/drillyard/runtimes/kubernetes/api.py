"""A small Kubernetes API client for one namespace, with objects as plain dicts.

This is the only module that uses lightkube, and only to read the kubeconfig and configure authentication. Requests
are sent directly over HTTP, because lightkube's typed API lacks port forwarding, previous container logs and
preconditions.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

from drillyard.errors import MissingPermission, Misuse, RuntimeRefusal
from drillyard.inputs.limits import short_repr
from drillyard.runtimes.kubernetes.manifests import Object
from drillyard.runtimes.kubernetes.plans import KubeLocation

try:
    import httpx2
    import yaml
    from httpx2.websockets import AsyncWebSocketSession, HTTPXWSException, WebSocketUpgradeError
    from lightkube import ConfigError, KubeConfig, SingleConfig
    from lightkube.config.client_adapter import ConnectionParams
    from wsproto.utilities import ProtocolError
except ModuleNotFoundError as missing:
    _FIX = "run `pip install '.[kubernetes]'` in your Drillyard checkout"
    raise Misuse(f"the Kubernetes runtime needs the package {missing.name}", _FIX) from missing

REQUEST_TIMEOUT_S = 30.0
MAX_LOG_BYTES = 8 << 20
STATUS_CHANNEL = 3  # the exec channel that carries a command's exit status
GROUPS = {"statefulsets": "apps", "deployments": "apps", "jobs": "batch", "poddisruptionbudgets": "policy"}
# Distinguishes RBAC denials from the 403 responses of quotas and admission controllers.
_RBAC_DENIAL = re.compile(r'User ".*" cannot |^cannot open a stream to ')
_BAD_CONFIG = (ConfigError, OSError, ValueError, LookupError, TypeError, AttributeError, AssertionError, yaml.YAMLError)


class KubernetesRefused(RuntimeRefusal):
    def __init__(self, problem: str, fix: str = "", status: int = 0) -> None:
        super().__init__(problem, fix)
        self.status = status  # HTTP status, or 0 if there was no response


def find_kubeconfig(context: str) -> str:
    """Return the first file in KUBECONFIG that defines the context. Raises Misuse if none does."""
    listed = filter(None, os.environ.get("KUBECONFIG", "").split(os.pathsep))
    paths = [Path(one).expanduser().absolute() for one in listed] or [Path.home() / ".kube" / "config"]
    known: list[str] = []
    for path in filter(Path.exists, paths):
        with _translate_config_errors(str(path)):
            known += KubeConfig.from_file(path).contexts
        if context in known:
            return str(path)
    problem = f"there is no context {short_repr(context)}" if context else "no Kubernetes context was specified"
    there = (
        f"pass --context with one of: {', '.join(known)}"
        if known
        else f"{paths[0]} defines no contexts, so check KUBECONFIG"
    )
    raise Misuse(problem, there)


@contextmanager
def _translate_config_errors(kubeconfig: str) -> Iterator[None]:
    try:
        yield
    except _BAD_CONFIG as error:  # parser errors may quote a secret, so only their type is shown
        why = str(error) if isinstance(error, ConfigError | OSError) else type(error).__name__
        raise Misuse(f"{kubeconfig} cannot be used: {why}", "see `kubectl config view`") from None


class KubernetesApi:
    """Kubernetes API client. It opens one HTTP client per event loop, and closes each when its loop shuts down."""

    def __init__(self, place: KubeLocation) -> None:
        self.place = place
        self._clients: dict[asyncio.AbstractEventLoop, tuple[httpx2.AsyncClient, AsyncGenerator[None, None]]] = {}

    async def _client(self) -> httpx2.AsyncClient:
        loop = asyncio.get_running_loop()
        if loop not in self._clients:
            with _translate_config_errors(self.place.kubeconfig):
                config: SingleConfig | None = KubeConfig.from_file(self.place.kubeconfig).get(self.place.context)
                assert config is not None
                options = ConnectionParams(timeout=httpx2.Timeout(REQUEST_TIMEOUT_S)).httpx_params(config)
            client = httpx2.AsyncClient(**options, limits=httpx2.Limits(max_connections=None))
            self._clients[loop] = client, self._close_with_loop(loop, client)
            await anext(self._clients[loop][1])
        return self._clients[loop][0]

    async def _close_with_loop(
        self, loop: asyncio.AbstractEventLoop, client: httpx2.AsyncClient
    ) -> AsyncGenerator[None, None]:
        """Close the client at loop shutdown, when asyncio finalises this suspended generator."""
        try:
            yield
        finally:
            del self._clients[loop]
            await client.aclose()

    def _path(self, plural: str, *more: str) -> str:
        root = f"/apis/{GROUPS[plural]}/v1" if plural in GROUPS else "/api/v1"
        place = () if plural == "namespaces" else ("namespaces", self.place.namespace)
        return "/".join((root, *place, plural, *more))

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (httpx2.HTTPError, HTTPXWSException, ProtocolError, ConfigError, OSError, ExceptionGroup) as error:
            first: BaseException = error
            while isinstance(first, BaseExceptionGroup):
                first = first.exceptions[0]
            if isinstance(first, RuntimeRefusal):
                raise first from None
            if isinstance(first, WebSocketUpgradeError):
                raise self._status_error(
                    first.response.status_code, f"cannot open a stream to {first.response.url.path}"
                ) from error
            problem = (
                f"the Kubernetes API server of context {self.place.context!r} is not responding: "
                f"{str(first) or repr(first)}"
            )
            raise KubernetesRefused(problem, f"see `kubectl --context {self.place.context} version`") from error

    def _status_error(self, status: int, message: str) -> RuntimeRefusal:
        if status == httpx2.codes.FORBIDDEN and _RBAC_DENIAL.search(message):
            return MissingPermission(f"Kubernetes denied the request: {message}")
        return KubernetesRefused(f"Kubernetes returned HTTP {status}: {message:.400}", status=status)

    def _raise_for_status(self, answer: httpx2.Response) -> None:
        if not answer.is_success:
            try:
                message = str(answer.json()["message"])
            except (ValueError, LookupError, TypeError):
                message = answer.text
            raise self._status_error(answer.status_code, message)

    async def _send(self, method: str, path: str, body: object = None, kind: str = "json", **params: Any) -> Any:
        """Send a request and return the decoded response. A 404 returns None, except for patches."""
        content, headers = None if body is None else json.dumps(body), {"Content-Type": f"application/{kind}"}
        with self._translate_errors():
            answer = await (await self._client()).request(method, path, content=content, headers=headers, params=params)
        if answer.status_code == httpx2.codes.NOT_FOUND and kind == "json":
            return None
        self._raise_for_status(answer)
        try:
            return answer.json()
        except ValueError:
            raise KubernetesRefused(
                f"context {self.place.context!r} does not point to a Kubernetes API server"
            ) from None

    # ---- Objects ----

    async def get(self, plural: str, name: str) -> Object | None:
        found: Object | None = await self._send("GET", self._path(plural, name))
        return found

    async def list(self, plural: str, labels: Mapping[str, str] | None = None, **params: str) -> dict[str, Object]:
        """Return the matching objects, keyed by name."""
        found = await self._send("GET", self._path(plural), labelSelector=_selector(labels or {}), **params)
        return {one["metadata"]["name"]: one for one in (found or {}).get("items") or ()}

    async def apply(self, wanted: Object) -> Object:
        path = self._path(plural_of(wanted), wanted["metadata"]["name"])
        made: Object = await self._send("PATCH", path, wanted, "apply-patch+yaml", fieldManager="drillyard", force=True)
        return made

    async def create(self, wanted: Object) -> None:
        """Create an object. Raises KubernetesRefused if it already exists."""
        await self._send("POST", self._path(plural_of(wanted)), wanted)

    async def annotate(self, plural: str, one: Object, annotations: Mapping[str, str | None]) -> None:
        """Set annotations on an object. A value of None removes the annotation.

        The request fails if the object has been replaced since it was read. For a namespace, the request also fails
        if the namespace has merely been modified.
        """
        same = "resourceVersion" if plural == "namespaces" else "uid"
        change = {"metadata": {same: one["metadata"][same], "annotations": dict(annotations)}}
        await self._send("PATCH", self._path(plural, one["metadata"]["name"]), change, "merge-patch+json")

    async def delete(self, plural: str, one: Object, grace_s: int | None = None) -> None:
        """Delete an object, unless it is already gone or has been replaced by another with the same name."""
        options = {"preconditions": {"uid": one["metadata"]["uid"]}, "gracePeriodSeconds": grace_s}
        try:
            await self._send("DELETE", self._path(plural, one["metadata"]["name"]), options)
        except KubernetesRefused as refused:
            if refused.status != httpx2.codes.CONFLICT:
                raise

    async def is_allowed(self, verb: str, resource: str) -> bool:
        plural, _, part = resource.partition("/")
        asked = {"verb": verb, "group": GROUPS.get(plural, ""), "resource": plural, "subresource": part}
        asked |= {"name": self.place.namespace} if plural == "namespaces" else {}
        review = {"spec": {"resourceAttributes": asked | {"namespace": self.place.namespace}}}
        answer = await self._send("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review)
        return bool(answer and answer["status"]["allowed"])

    # ---- Streams ----

    async def stream_lines(self, plural: str, *more: str, **params: Any) -> AsyncGenerator[str, None]:
        """Yield the lines of a streaming response, such as a watch or a followed log."""
        with self._translate_errors():
            timeout = httpx2.Timeout(REQUEST_TIMEOUT_S, read=None)
            async with (await self._client()).stream(
                "GET", self._path(plural, *more), params=params, timeout=timeout
            ) as answer:
                if not answer.is_success:
                    await answer.aread()
                    self._raise_for_status(answer)
                async for line in answer.aiter_lines():
                    yield line

    def watch_pods(self, labels: Mapping[str, str]) -> AsyncGenerator[str, None]:
        return self.stream_lines("pods", watch=True, labelSelector=_selector(labels))

    async def log(self, pod: str, container: str, lines: int, *, is_previous: bool) -> bytes:
        """Return the last lines of a container's log, or b"" if the container does not exist."""
        params: dict[str, Any] = {"container": container, "tailLines": lines, "limitBytes": MAX_LOG_BYTES}
        with self._translate_errors():
            path = self._path("pods", pod, "log")
            answer = await (await self._client()).get(path, params=params | {"previous": is_previous})
        if answer.status_code in (httpx2.codes.BAD_REQUEST, httpx2.codes.NOT_FOUND):
            return b""
        self._raise_for_status(answer)
        return answer.content

    @asynccontextmanager
    async def open_websocket(self, pod: str, what: str, **params: Any) -> AsyncIterator[AsyncWebSocketSession]:
        """Open a WebSocket to a pod's exec or portforward endpoint. Each message starts with a channel number."""
        with self._translate_errors():
            async with (await self._client()).websocket(
                self._path("pods", pod, what),
                params=params,
                subprotocols=["v4.channel.k8s.io"],
                keepalive_ping_interval_seconds=None,
            ) as session:
                yield session

    async def run(self, pod: str, container: str, command: Sequence[str]) -> None:
        """Run a command in a container. Raises KubernetesRefused if its exit code is not 0."""
        output = b""
        async with self.open_websocket(
            pod, "exec", container=container, command=command, stdout=True, stderr=True
        ) as session:
            while (message := await session.receive_bytes(REQUEST_TIMEOUT_S))[0] != STATUS_CHANNEL or not message[1:]:
                output += message[1:]
        outcome = json.loads(message[1:])
        if outcome.get("status") != "Success":
            why = output.decode(errors="replace").strip() or outcome.get("message")
            raise KubernetesRefused(f"a command in pod {pod} failed: {why!s:.300}")


def plural_of(one: Object) -> str:
    return f"{one['kind'].lower()}s"


def _selector(labels: Mapping[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in labels.items())
