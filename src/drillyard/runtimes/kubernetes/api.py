"""Requests to one namespace of a Kubernetes, with objects as JSON. The only file that uses lightkube.

lightkube reads the kubeconfig, and gives the HTTP client with its authentication. Its typed calls lack port forwarding,
the log of a previous container, and preconditions, so the requests are made on that client.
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
from drillyard.inputs.limits import quoted
from drillyard.runtimes.kubernetes.manifests import Object
from drillyard.runtimes.kubernetes.plans import KubePlace

try:
    import httpx2
    import yaml
    from httpx2.websockets import AsyncWebSocketSession, HTTPXWSException, WebSocketUpgradeError
    from lightkube import ConfigError, KubeConfig, SingleConfig
    from lightkube.config.client_adapter import ConnectionParams
    from wsproto.utilities import ProtocolError
except ModuleNotFoundError as missing:
    _FIX = "install it with `pip install 'drillyard[kubernetes]'`"
    raise Misuse(f"Kubernetes needs the package {missing.name}", _FIX) from missing

ANSWER_S = 30.0
MOST_LOG_BYTES = 8 << 20
OUTCOME = 3  # the channel on which the end of a command is told
GROUPS = {"statefulsets": "apps", "deployments": "apps", "jobs": "batch", "poddisruptionbudgets": "policy"}
_OF_RBAC = re.compile(r'User ".*" cannot |^no stream to ')  # quotas and admission forbid, too
_BAD_CONFIG = (ConfigError, OSError, ValueError, LookupError, TypeError, AttributeError, AssertionError, yaml.YAMLError)


class KubernetesRefused(RuntimeRefusal):
    def __init__(self, problem: str, fix: str = "", status: int = 0) -> None:
        super().__init__(problem, fix)
        self.status = status  # of HTTP; 0: there was no answer


def kubeconfig_with(context: str) -> str:
    """The first file of KUBECONFIG that has the context. Raises Misuse."""
    listed = filter(None, os.environ.get("KUBECONFIG", "").split(os.pathsep))
    paths = [Path(one).expanduser().absolute() for one in listed] or [Path.home() / ".kube" / "config"]
    known: list[str] = []
    for path in filter(Path.exists, paths):
        with _reading(str(path)):
            known += KubeConfig.from_file(path).contexts
        if context in known:
            return str(path)
    problem = f"there is no context {quoted(context)}" if context else "no context of Kubernetes is named"
    there = f"give --context with one of: {', '.join(known)}" if known else f"{paths[0]} has none; see KUBECONFIG"
    raise Misuse(problem, there)


@contextmanager
def _reading(kubeconfig: str) -> Iterator[None]:
    try:
        yield
    except _BAD_CONFIG as error:  # its text may quote a secret
        why = str(error) if isinstance(error, ConfigError | OSError) else type(error).__name__
        raise Misuse(f"{kubeconfig} cannot be used: {why}", "see `kubectl config view`") from None


class Api:
    """It has one HTTP client for each event loop, which ends with that loop."""

    def __init__(self, place: KubePlace) -> None:
        self.place = place
        self._clients: dict[asyncio.AbstractEventLoop, tuple[httpx2.AsyncClient, AsyncGenerator[None, None]]] = {}

    async def _client(self) -> httpx2.AsyncClient:
        loop = asyncio.get_running_loop()
        if loop not in self._clients:
            with _reading(self.place.kubeconfig):
                config: SingleConfig | None = KubeConfig.from_file(self.place.kubeconfig).get(self.place.context)
                assert config is not None
                options = ConnectionParams(timeout=httpx2.Timeout(ANSWER_S)).httpx_params(config)
            client = httpx2.AsyncClient(**options, limits=httpx2.Limits(max_connections=None))
            self._clients[loop] = client, self._closing(loop, client)
            await anext(self._clients[loop][1])
        return self._clients[loop][0]

    async def _closing(self, loop: asyncio.AbstractEventLoop, client: httpx2.AsyncClient) -> AsyncGenerator[None, None]:
        """A loop closes its generators at its end."""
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
    def _asking(self) -> Iterator[None]:
        try:
            yield
        except (httpx2.HTTPError, HTTPXWSException, ProtocolError, ConfigError, OSError, ExceptionGroup) as error:
            first: BaseException = error
            while isinstance(first, BaseExceptionGroup):
                first = first.exceptions[0]
            if isinstance(first, RuntimeRefusal):
                raise first from None
            if isinstance(first, WebSocketUpgradeError):
                raise self._refusal(first.response.status_code, f"no stream to {first.response.url.path}") from error
            problem = f"Kubernetes of context {self.place.context!r} does not answer: {str(first) or repr(first)}"
            raise KubernetesRefused(problem, f"see `kubectl --context {self.place.context} version`") from error

    def _refusal(self, status: int, message: str) -> RuntimeRefusal:
        if status == httpx2.codes.FORBIDDEN and _OF_RBAC.search(message):
            return MissingPermission(f"Kubernetes forbids it: {message}")
        return KubernetesRefused(f"Kubernetes answered {status}: {message:.400}", status=status)

    def _check(self, answer: httpx2.Response) -> None:
        if not answer.is_success:
            try:
                message = str(answer.json()["message"])
            except (ValueError, LookupError, TypeError):
                message = answer.text
            raise self._refusal(answer.status_code, message)

    async def _send(self, method: str, path: str, body: object = None, kind: str = "json", **params: Any) -> Any:
        """None when there is no such object."""
        content, headers = None if body is None else json.dumps(body), {"Content-Type": f"application/{kind}"}
        with self._asking():
            answer = await (await self._client()).request(method, path, content=content, headers=headers, params=params)
        if answer.status_code == httpx2.codes.NOT_FOUND and kind == "json":
            return None
        self._check(answer)
        try:
            return answer.json()
        except ValueError:
            raise KubernetesRefused(f"the server of context {self.place.context!r} is no Kubernetes") from None

    # ---- objects ----

    async def get(self, plural: str, name: str) -> Object | None:
        found: Object | None = await self._send("GET", self._path(plural, name))
        return found

    async def list(self, plural: str, labels: Mapping[str, str] | None = None, **params: str) -> dict[str, Object]:
        """By their names."""
        found = await self._send("GET", self._path(plural), labelSelector=_selector(labels or {}), **params)
        return {one["metadata"]["name"]: one for one in (found or {}).get("items") or ()}

    async def apply(self, wanted: Object) -> Object:
        path = self._path(plural_of(wanted), wanted["metadata"]["name"])
        made: Object = await self._send("PATCH", path, wanted, "apply-patch+yaml", fieldManager="drillyard", force=True)
        return made

    async def create(self, wanted: Object) -> None:
        """Refused when it exists."""
        await self._send("POST", self._path(plural_of(wanted)), wanted)

    async def annotate(self, plural: str, one: Object, annotations: Mapping[str, str | None]) -> None:
        """This very object, and a namespace only as it was read. None removes an annotation."""
        same = "resourceVersion" if plural == "namespaces" else "uid"
        change = {"metadata": {same: one["metadata"][same], "annotations": dict(annotations)}}
        await self._send("PATCH", self._path(plural, one["metadata"]["name"]), change, "merge-patch+json")

    async def delete(self, plural: str, one: Object, grace_s: int | None = None) -> None:
        """This very object, if it is still there."""
        options = {"preconditions": {"uid": one["metadata"]["uid"]}, "gracePeriodSeconds": grace_s}
        try:
            await self._send("DELETE", self._path(plural, one["metadata"]["name"]), options)
        except KubernetesRefused as refused:
            if refused.status != httpx2.codes.CONFLICT:
                raise

    async def may(self, verb: str, resource: str) -> bool:
        plural, _, part = resource.partition("/")
        asked = {"verb": verb, "group": GROUPS.get(plural, ""), "resource": plural, "subresource": part}
        asked |= {"name": self.place.namespace} if plural == "namespaces" else {}
        review = {"spec": {"resourceAttributes": asked | {"namespace": self.place.namespace}}}
        answer = await self._send("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review)
        return bool(answer and answer["status"]["allowed"])

    # ---- streams ----

    async def lines(self, plural: str, *more: str, **params: Any) -> AsyncGenerator[str, None]:
        """Of an answer that has no end of its own."""
        with self._asking():
            timeout = httpx2.Timeout(ANSWER_S, read=None)
            async with (await self._client()).stream(
                "GET", self._path(plural, *more), params=params, timeout=timeout
            ) as answer:
                if not answer.is_success:
                    await answer.aread()
                    self._check(answer)
                async for line in answer.aiter_lines():
                    yield line

    def changes_of_pods(self, labels: Mapping[str, str]) -> AsyncGenerator[str, None]:
        return self.lines("pods", watch=True, labelSelector=_selector(labels))

    async def log(self, pod: str, container: str, lines: int, *, is_previous: bool) -> bytes:
        """Empty when there is no such container."""
        params: dict[str, Any] = {"container": container, "tailLines": lines, "limitBytes": MOST_LOG_BYTES}
        with self._asking():
            path = self._path("pods", pod, "log")
            answer = await (await self._client()).get(path, params=params | {"previous": is_previous})
        if answer.status_code in (httpx2.codes.BAD_REQUEST, httpx2.codes.NOT_FOUND):
            return b""
        self._check(answer)
        return answer.content

    @asynccontextmanager
    async def channels(self, pod: str, what: str, **params: Any) -> AsyncIterator[AsyncWebSocketSession]:
        """Each message begins with the number of its channel."""
        with self._asking():
            async with (await self._client()).websocket(
                self._path("pods", pod, what),
                params=params,
                subprotocols=["v4.channel.k8s.io"],
                keepalive_ping_interval_seconds=None,
            ) as session:
                yield session

    async def run(self, pod: str, container: str, command: Sequence[str]) -> None:
        """Raises KubernetesRefused unless it ends with 0."""
        said = b""
        async with self.channels(
            pod, "exec", container=container, command=command, stdout=True, stderr=True
        ) as session:
            while (message := await session.receive_bytes(ANSWER_S))[0] != OUTCOME or not message[1:]:
                said += message[1:]
        outcome = json.loads(message[1:])
        if outcome.get("status") != "Success":
            why = said.decode(errors="replace").strip() or outcome.get("message")
            raise KubernetesRefused(f"a command in pod {pod} failed: {why!s:.300}")


def plural_of(one: Object) -> str:
    return f"{one['kind'].lower()}s"


def _selector(labels: Mapping[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in labels.items())
