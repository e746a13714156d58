"""Tests of mutual TLS on a running cluster: client authentication and certificate renewal."""

from __future__ import annotations

import socket
import ssl
import urllib.request
from pathlib import Path
from urllib.error import URLError

import grpc
import pytest

from drillyard import cluster_sync
from drillyard.health.report import ReportOutcome
from drillyard.inputs.topology_file import parse_topology
from drillyard.model.topology import Role
from drillyard.wire import kvrpcpb, pdpb, services, tls
from drillyard.wire.method import Method
from tests.support.tls_files import security, write_certificate

TIMEOUT_S = 20.0


def call(channel: grpc.Channel, method: Method, request: object) -> object:
    with channel:
        stub = channel.unary_unary(method.path, lambda message: message.SerializeToString(), method.response.FromString)
        return stub(request, timeout=TIMEOUT_S)


def read(url: str, context: ssl.SSLContext) -> bytes:
    with urllib.request.urlopen(url, timeout=TIMEOUT_S, context=context) as answer:
        return answer.read()


def test_only_clients_with_a_certificate_are_served(tmp_path: Path) -> None:
    write_certificate(tmp_path)
    certificate, key = str(tmp_path / "cert.pem"), str(tmp_path / "key.pem")
    topology = parse_topology(f"""
        pd = 1
        tikv = 1
        [pd-config]
        security = {{ cacert-path = "{certificate}", cert-path = "{certificate}", key-path = "{key}" }}
        [tikv-config]
        security = {{ ca-path = "{certificate}", cert-path = "{certificate}", key-path = "{key}" }}
    """)
    with cluster_sync(topology=topology, home=tmp_path / "home") as cluster:  # all health checks run over TLS
        (pd,) = cluster.pd_endpoints
        store = next(one for one in cluster.report.members if one.role == Role.TIKV.value).addresses
        public, private = Path(certificate).read_bytes(), Path(key).read_bytes()
        ours = grpc.ssl_channel_credentials(public, private, public)
        members = call(grpc.secure_channel(pd, ours), services.PD.GetMembers, pdpb.GetMembersRequest())
        assert members.leader.client_urls == [f"https://{pd}"]
        answer = call(grpc.secure_channel(store["client"], ours), services.TIKV.RawGet, kvrpcpb.RawGetRequest(key=b"k"))
        assert answer.region_error.message  # the store parsed the request and found that it has no region

        for stranger in (
            grpc.secure_channel(store["client"], grpc.ssl_channel_credentials(public)),
            grpc.insecure_channel(store["client"]),
        ):
            with pytest.raises(grpc.RpcError) as refused:
                call(stranger, services.TIKV.RawGet, kvrpcpb.RawGetRequest(key=b"k"))
            assert refused.value.code() is grpc.StatusCode.UNAVAILABLE

        context = ssl.create_default_context(cafile=certificate)
        # TiKV's status port needs no client certificate
        assert b"tikv_" in read(f"https://{store['status']}/metrics", context)
        with pytest.raises((URLError, OSError)):
            read(f"https://{pd}/pd/api/v1/members", context)
        context.load_cert_chain(certificate, key)
        assert b"members" in read(f"https://{pd}/pd/api/v1/members", context)


def make_client_context(folder: Path) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=folder / "cert.pem")
    context.load_cert_chain(folder / "cert.pem", folder / "key.pem")
    return context


def server_certificate(address: str, context: ssl.SSLContext) -> str:
    host, port = address.split(":")
    with context.wrap_socket(
        socket.create_connection((host, int(port)), TIMEOUT_S), server_hostname=host
    ) as connection:
        return ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True))


def test_renewed_tls_files_are_loaded_once_complete(tmp_path: Path) -> None:
    renewed = tmp_path / "renewed"
    renewed.mkdir()
    write_certificate(tmp_path)
    write_certificate(renewed)
    certificate = tmp_path / "cert.pem"
    old, new, old_client = certificate.read_text(), (renewed / "cert.pem").read_text(), make_client_context(tmp_path)
    topology = parse_topology(f"pd = 1\ntikv = 1\n{security(tmp_path)}")
    with cluster_sync(topology=topology, home=tmp_path / "home") as cluster:
        addresses = [address for member in cluster.report.members for address in member.addresses.values()]
        # even the complete certificate does not match the old key
        for content in (None, "", new[: len(new) // 2], new):
            certificate.unlink(missing_ok=True)
            if content is not None:
                certificate.write_text(content)
            assert {server_certificate(address, old_client) for address in addresses} == {old}
            ours = tls.client_context(cluster.pd_endpoints[0], tls.HTTP)
            assert b"members" in read(f"https://{cluster.pd_endpoints[0]}/pd/api/v1/members", ours)
        assert "TLS files were not reloaded" in next(tmp_path.rglob("pd0.log")).read_text()

        (renewed / "key.pem").replace(tmp_path / "key.pem")
        assert {server_certificate(address, make_client_context(tmp_path)) for address in addresses} == {new}
        members = f"https://{cluster.pd_endpoints[0]}/pd/api/v1/members"
        assert b"members" in read(members, make_client_context(tmp_path))
        old_client.check_hostname, old_client.verify_mode = False, ssl.CERT_NONE
        with pytest.raises((URLError, OSError)):  # the old client's CA is no longer trusted
            read(members, old_client)
        cluster.restart("pd0")  # forces the store and this process to reconnect
        assert cluster.verify(60).ending is ReportOutcome.OK
