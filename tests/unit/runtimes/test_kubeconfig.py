"""Tests for reading a kubeconfig as kubectl does, against mock servers on loopback."""

import asyncio
import base64
import json
import select
import socket
import ssl
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import httpx2
import pytest

from drillyard.errors import DrillyardError, Misuse
from drillyard.runtimes.kubernetes import api, kubeconfig
from drillyard.runtimes.kubernetes.credentials import fetch_credentials
from drillyard.runtimes.kubernetes.plans import KubeLocation
from drillyard.runtimes.kubernetes.transport import proxy_from_environment
from tests.support.http_servers import ThreadingLoopbackServer
from tests.support.tls_files import write_certificate

V1 = "client.authentication.k8s.io/v1"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.seen.append(self.headers)
        self.server.certificates.append(getattr(self.connection, "getpeercert", dict)())
        self.send_response(401 if self.headers["Authorization"] == "Bearer revoked" else 200)
        self.end_headers()
        self.wfile.write(self.rfile.read(1) if "watch" in self.path else b"{}")

    def do_CONNECT(self):
        self.server.seen.append(self.headers)
        with socket.create_connection(("127.0.0.1", int(self.path.rpartition(":")[2]))) as target:
            self.send_response(200)
            self.end_headers()
            other = {target: self.connection, self.connection: target}
            while data := (source := select.select(other, [], [])[0][0]).recv(65536):
                other[source].sendall(data)

    def log_message(self, *_):
        pass


@pytest.fixture
def serve(tmp_path):
    def start(host="", *, has_tls=True):
        server = stack.enter_context(ThreadingLoopbackServer(Handler))
        server.seen, server.certificates = [], []
        server.url = f"http{'s' * has_tls}://127.0.0.1:{server.server_port}"
        server.cluster = {"server": server.url}
        if has_tls:
            write_certificate(tmp_path, host)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
            context.load_verify_locations(tmp_path / "cert.pem")
            context.verify_mode = ssl.CERT_OPTIONAL
            server.socket = context.wrap_socket(server.socket, server_side=True)
            server.cluster["certificate-authority"] = "cert.pem"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        stack.callback(server.shutdown)
        return server

    with ExitStack() as stack:
        yield start


def write_config(path, **entries):
    path.parent.mkdir(exist_ok=True)
    sections = {f"{kind}s": [{"name": "x", kind: fields}] for kind, fields in entries.items()}
    path.write_text(json.dumps({"contexts": None} | sections, indent="\t"))
    return str(path)


def client(folder, cluster, user):
    path = write_config(folder / "config", cluster=cluster, user=user, context={"cluster": "x", "user": "x"})
    return api.KubernetesApi(KubeLocation(path, "x", "n"))


def request(folder, cluster, user, times=1):
    async def send(kubernetes):
        for _ in range(times):
            await kubernetes.list("pods")

    asyncio.run(send(client(folder, cluster, user)))


def plugin(folder, *statuses, **options):
    """Return a user whose credential plugin prints the next status on each run."""
    (folder / "out").write_text("".join(json.dumps({"status": one}) + "\n" for one in statuses))
    (folder / "login").write_text(
        '#!/bin/sh\ncd "$1"; echo "$CODE" >&2; echo "$KUBERNETES_EXEC_INFO" >>runs; sed -n "$(grep -c . runs)p" out\n'
    )
    (folder / "login").chmod(0o700)
    variables = [{"name": "CODE", "value": "CODE42"}]
    return {"exec": {"apiVersion": V1, "command": "./login", "args": [str(folder)], "env": variables, **options}}


def test_the_first_file_supplies_each_entry_and_the_base_of_its_paths(tmp_path):
    paths = [
        str(tmp_path / "missing"),
        write_config(tmp_path / "a/config", user={"tokenFile": "token", "exec": None}),
        write_config(tmp_path / "b/config", user={"as": "other"}, cluster={"server": "s"}),
        write_config(tmp_path / "c/config", context={"cluster": "x", "user": "x", "namespace": "team"}),
    ]
    context = kubeconfig.load_context(":".join(paths), "x")
    assert context.user == kubeconfig.User(token_file=str(tmp_path / "a/token"))
    assert (context.cluster.server, context.namespace) == ("s", "team")


@pytest.mark.parametrize(
    ("user", "header"),
    [
        ({}, None),
        ({"token": "t", "exec": {"apiVersion": V1, "command": "false"}}, "Bearer t"),
        ({"token": "t", "tokenFile": "token"}, "Bearer filed"),
        ({"token": "t", "tokenFile": "missing"}, "Bearer t"),
        ({"token": "t", "auth-provider": {"name": "gcp", "config": {"expiry": None}}}, "Bearer t"),
        ({"username": "a", "password": "b"}, "Basic YTpi"),
        ({"auth-provider": {"name": "oidc", "config": {"id-token": "id"}}}, "Bearer id"),
    ],
)
def test_static_credentials_are_sent_only_over_tls(serve, tmp_path, user, header):
    (tmp_path / "token").write_text("filed\n")
    for server, expected in ((serve(), header), (serve(has_tls=False), None)):
        request(tmp_path, server.cluster, user)
        assert server.seen[0]["Authorization"] == expected


def test_impersonation_and_server_name_through_a_proxy(serve, tmp_path):
    server, proxy = serve("api.test"), serve(has_tls=False)
    user = {"token": "t", "as": "me", "as-uid": "7", "as-groups": ["a", "b"], "as-user-extra": {"x/y": ["z"]}}
    with pytest.raises(api.KubernetesRefused, match="CERTIFICATE_VERIFY_FAILED"):
        request(tmp_path, server.cluster, user)
    request(tmp_path, server.cluster | {"tls-server-name": "api.test", "proxy-url": proxy.url}, user)
    sent = [server.seen[0].get_all(f"Impersonate-{name}") for name in ("User", "Uid", "Group", "Extra-x%2Fy")]
    assert sent == [["me"], ["7"], ["a", "b"], ["z"]]
    assert [one["Authorization"] for one in proxy.seen] == [None]


def test_an_https_proxy_is_checked_against_the_clusters_authority(serve, tmp_path):
    proxy, own = serve(), (tmp_path / "cert.pem").read_text()
    write_certificate(tmp_path, "other.test")
    cluster = proxy.cluster | {"proxy-url": proxy.url}  # the mock tunnels to itself
    with pytest.raises(api.KubernetesRefused, match="CERTIFICATE_VERIFY_FAILED"):
        request(tmp_path, cluster, {})
    assert not proxy.seen
    (tmp_path / "cert.pem").write_text(own)
    request(tmp_path, cluster, {"token": "t"})
    assert [one["Authorization"] for one in proxy.seen] == [None, "Bearer t"]


def test_an_authority_overrides_insecure_skip_tls_verify(serve, tmp_path):
    insecure = {"insecure-skip-tls-verify": True}
    request(tmp_path, serve().cluster | insecure, {})
    with pytest.raises(api.KubernetesRefused, match="CERTIFICATE_VERIFY_FAILED"):
        request(tmp_path, serve("other.test").cluster | insecure, {})


def test_dates_are_names_and_the_last_duplicate_in_a_file_applies(tmp_path):
    (path := tmp_path / "config").write_text(
        "clusters: [{name: c, cluster: {server: old}}, {name: c, cluster: {server: new}}]\n"
        "contexts: [{name: 2024-01-01, context: {cluster: c}}, {context: {cluster: c}}]"
    )
    assert kubeconfig.load_context(str(path), "2024-01-01").cluster.server == "new"
    with pytest.raises(Misuse, match="no Kubernetes context was specified"):
        kubeconfig.load_context(str(path), "")


def test_a_repr_shows_no_secret(tmp_path):
    user = {"token": "SECRET", "exec": {"apiVersion": V1, "command": "login", "args": ["SECRET"]}}
    place = client(tmp_path, {"server": "s", "proxy-url": "http://me:SECRET@127.0.0.1"}, user).place
    context = kubeconfig.load_context(place.kubeconfig, "x")
    assert "SECRET" not in repr((context, context.user.plugin, asyncio.run(fetch_credentials(context))))


def test_client_certificates(serve, tmp_path):
    server = serve()
    certificate, key = ((tmp_path / name).read_text() for name in ("cert.pem", "key.pem"))
    for user in (
        {},
        {"client-certificate": "cert.pem", "client-key-data": base64.b64encode(key.encode()).decode()},
        plugin(tmp_path, {"clientCertificateData": certificate, "clientKeyData": key}),
    ):
        request(tmp_path, server.cluster, user)
    assert list(map(bool, server.certificates)) == [False, True, True]


def test_a_plugin_runs_again_only_after_expiry_or_rejection(serve, tmp_path, capfd):
    server, old = serve(), {"token": "old", "expirationTimestamp": "2001-01-01T00:00:00Z"}
    user = plugin(tmp_path, old, {"token": "revoked"}, {"token": "new"}, provideClusterInfo=True)
    request(tmp_path, server.cluster, user, times=3)
    assert [one["Authorization"].split()[1] for one in server.seen] == ["old", "revoked", "new", "new"]
    assert capfd.readouterr().err == "CODE42\n" * 3
    told = json.loads((tmp_path / "runs").read_text().splitlines()[0])
    assert (told["apiVersion"], told["spec"]["cluster"]["server"]) == (V1, server.url)
    assert base64.b64decode(told["spec"]["cluster"]["certificate-authority-data"]).startswith(b"-----BEGIN")


@pytest.mark.parametrize(
    ("cluster", "user", "words"),
    [
        ({"server": ""}, {}, "missing required field `server`"),
        ({"server": "ftp://127.0.0.1"}, {}, "its server is not"),
        ({"proxy-url": "ftp://me:SECRET@127.0.0.1"}, {}, "proxy-url is not"),
        ({}, {"client-certificate": "cert.pem", "client-key": "SECRET"}, "client-key file cannot be read"),
        ({}, {"tokenFile": "SECRET"}, "tokenFile cannot be read"),
        ({}, {"exec": {"apiVersion": V1, "command": "echo", "env": [{"name": "A=SECRET"}]}}, "invalid character"),
        ({"certificate-authority": "key.pem"}, {}, "certificate-authority contains no"),
        ({}, {"client-certificate": "cert.pem"}, "no matching, unencrypted client-key"),
        ({}, {"client-key-data": "SECRET"}, "client-key-data is not valid base64"),
        ({}, {"token": ["SECRET"]}, "at `token`"),
        ({}, {"token": "SECRET\nx"}, "its token contains"),
        ({}, {"token": "revoked"}, "HTTP 401"),
        ({}, {"as-groups": ["a"]}, "require `as`"),
        ({}, {"auth-provider": {"name": "gcp"}}, "auth-provider works only"),
        ({}, {"exec": {"apiVersion": V1, "command": "./none"}}, "cannot run the credential plugin"),
        ({}, {"exec": {"apiVersion": V1, "command": "false"}}, "exited with code 1"),
        ({}, {"exec": {"apiVersion": V1, "command": "echo", "args": ["SECRET"]}}, "printed no ExecCredential"),
    ],
)
def test_errors_name_the_field_but_no_secret(serve, tmp_path, cluster, user, words):
    with pytest.raises(DrillyardError, match=words) as error:
        request(tmp_path, serve().cluster | cluster, user)
    assert "SECRET" not in str(error.value)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "there is no context 'x'"),
        ("users: []\ntoken: SECRET: x", "line 2 is not valid YAML"),
        pytest.param("SECRET", "the top level", id="scalar"),
        ("contexts: [{name: x, context: {cluster: c}}]", "cluster 'c', which no kubeconfig file defines"),
        pytest.param("#" * 101, "larger than", id="too large"),
    ],
)
def test_invalid_files(tmp_path, monkeypatch, text, words):
    monkeypatch.setattr(kubeconfig, "MAX_BYTES", 100)
    Path(path := f"{tmp_path}/config").write_text(text)
    with pytest.raises(Misuse, match=words) as error:
        kubeconfig.load_context(path, "x")
    assert "SECRET" not in str(error.value)


def test_no_proxy_lists_domains_and_networks(monkeypatch):
    monkeypatch.setenv("https_proxy", "proxy")
    monkeypatch.setenv("no_proxy", "corp.test, 192.0.2.0/25,a.test:443")
    hosts = "127.0.0.1", "k.corp.test", "192.0.2.1", "a.test", "a.test:1", "mycorp.test", "192.0.2.200"
    assert [proxy_from_environment(httpx2.URL(f"https://{one}")) for one in hosts] == [""] * 4 + ["proxy"] * 3


def test_a_silent_watch_times_out(serve, tmp_path, monkeypatch):
    async def watch():
        await anext(client(tmp_path, serve(has_tls=False).cluster, {}).watch_pods({}))

    monkeypatch.setattr(api, "WATCH_S", 0.05)
    with pytest.raises(api.KubernetesRefused, match="not responding"):
        asyncio.run(watch())
