"""A small Kubernetes API client for one namespace, with objects as plain dicts."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any
from urllib.parse import quote

from drillyard.errors import MissingPermission, Misuse, RuntimeRefusal
from drillyard.runtimes.kubernetes.kubeconfig import load_context
from drillyard.runtimes.kubernetes.manifests import Object
from drillyard.runtimes.kubernetes.plans import KubeLocation

try:
    import httpx2
    import yaml  # noqa: F401  # for `kubeconfig`
    from httpx2.websockets import AsyncWebSocketSession, HTTPXWSException, WebSocketUpgradeError
    from wsproto.utilities import ProtocolError

    from drillyard.runtimes.kubernetes.transport import ContextTransport
except ModuleNotFoundError as missing:
    from drillyard.system.extras import advise_installing

    _FIX = advise_installing("kubernetes")
    raise Misuse(f"the Kubernetes runtime needs the package {missing.name}", _FIX) from missing

REQUEST_TIMEOUT_S = 30.0
WATCH_S = 30  # the API server ends each watch after this long, so a longer silence means a dead connection
MAX_PARALLEL_LISTS = 8
MAX_LOG_BYTES = 8 << 20
STATUS_CHANNEL = 3  # the exec channel that carries a command's exit status
GROUPS = {"statefulsets": "apps", "poddisruptionbudgets": "policy"}
# Distinguishes RBAC denials from the 403 responses of quotas and admission controllers.
_RBAC_DENIAL = re.compile(r'User ".*" cannot |^cannot open a stream to ')
_EVENTS = (("/api/v1", "events"), ("/apis/events.k8s.io/v1", "events"))
_METADATA_ONLY = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"


class KubernetesRefused(RuntimeRefusal):
    def __init__(self, problem: str, fix: str = "", status: int = 0) -> None:
        super().__init__(problem, fix)
        self.status = status  # HTTP status, or 0 if there was no response


class KubernetesApi:
    """Kubernetes API client. It opens one HTTP client per event loop, and closes each when its loop shuts down."""

    def __init__(self, place: KubeLocation) -> None:
        self.place = place
        self._clients: dict[asyncio.AbstractEventLoop, tuple[httpx2.AsyncClient, AsyncGenerator[None, None]]] = {}

    def in_namespace(self, namespace: str) -> KubernetesApi:
        """Return a client for another namespace that shares this client's connections and credentials."""
        other = KubernetesApi(KubeLocation(self.place.kubeconfig, self.place.context, namespace))
        other._clients = self._clients
        return other

    async def _client(self) -> httpx2.AsyncClient:
        loop = asyncio.get_running_loop()
        if loop not in self._clients:
            transport = ContextTransport(load_context(self.place.kubeconfig, self.place.context))
            client = httpx2.AsyncClient(base_url=transport.server, transport=transport, timeout=REQUEST_TIMEOUT_S)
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
        place = () if plural == "namespaces" else ("namespaces", quote(self.place.namespace, safe=""))
        return "/".join((root, *place, plural, *more))

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (httpx2.HTTPError, HTTPXWSException, ProtocolError, OSError, ExceptionGroup) as error:
            first: BaseException = error
            while isinstance(first, BaseExceptionGroup):
                first = first.exceptions[0]
            if isinstance(first, RuntimeRefusal | Misuse):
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
        login = f"log in again, and check with `kubectl --context {self.place.context} version`"
        fix = login if status == httpx2.codes.UNAUTHORIZED else ""
        return KubernetesRefused(f"Kubernetes returned HTTP {status}: {message:.400}", fix, status)

    def _raise_for_status(self, answer: httpx2.Response) -> None:
        if not answer.is_success:
            try:
                message = str(answer.json()["message"])
            except (ValueError, LookupError, TypeError):
                message = answer.text
            raise self._status_error(answer.status_code, message)

    async def _send(
        self, method: str, path: str, body: object = None, kind: str = "json", accept: str = "*/*", **params: Any
    ) -> Any:
        """Send a request and return the decoded response. A 404 returns None for GET and DELETE."""
        content = None if body is None else json.dumps(body)
        headers = {"Content-Type": f"application/{kind}", "Accept": accept}
        with self._translate_errors():
            answer = await (await self._client()).request(method, path, content=content, headers=headers, params=params)
        if answer.status_code == httpx2.codes.NOT_FOUND and method in ("GET", "DELETE"):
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

    async def list_every_kind(self) -> Sequence[tuple[str, Object]]:
        """Return (plural, metadata-only object) for everything that would be deleted with the namespace, except events.

        Raises RuntimeRefusal if any kind, including a custom resource, cannot be listed.
        """
        slots = asyncio.Semaphore(MAX_PARALLEL_LISTS)

        async def fetch(path: str, key: str, accept: str = "*/*") -> Sequence[Object]:
            async with slots:
                if (found := await self._send("GET", path, accept=accept)) is None:
                    raise KubernetesRefused(f"Kubernetes does not serve {path}")
                return found.get(key) or ()

        groups = await fetch("/apis", "groups")
        roots = ["/api/v1", *(f"/apis/{one['groupVersion']}" for group in groups for one in group["versions"])]
        with self._translate_errors():
            async with asyncio.TaskGroup() as tasks:
                served = {root: tasks.create_task(fetch(root, "resources")) for root in roots}
                lists = []
                for root, kinds in served.items():
                    for kind in await kinds:
                        plural = kind["name"]
                        is_deleted = kind["namespaced"] and {"delete", "deletecollection"} & set(kind["verbs"] or ())
                        if is_deleted and "/" not in plural and (root, plural) not in _EVENTS:
                            path = f"{root}/namespaces/{self.place.namespace}/{plural}"
                            lists.append((plural, tasks.create_task(fetch(path, "items", _METADATA_ONLY))))
        return [(plural, one) for plural, listed in lists for one in listed.result()]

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

    async def stream_lines(
        self, plural: str, *more: str, silence_s: float | None = None, **params: Any
    ) -> AsyncGenerator[str, None]:
        """Yield the lines of a streaming response, such as a watch or a followed log."""
        with self._translate_errors():
            timeout = httpx2.Timeout(REQUEST_TIMEOUT_S, read=silence_s)
            async with (await self._client()).stream(
                "GET", self._path(plural, *more), params=params, timeout=timeout
            ) as answer:
                if not answer.is_success:
                    await answer.aread()
                    self._raise_for_status(answer)
                async for line in answer.aiter_lines():
                    yield line

    def watch_pods(self, labels: Mapping[str, str]) -> AsyncGenerator[str, None]:
        return self.stream_lines(
            "pods", silence_s=1.5 * WATCH_S, watch=True, timeoutSeconds=WATCH_S, labelSelector=_selector(labels)
        )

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
