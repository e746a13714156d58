"""Every kind of TLS file problem is reported with the affected member and file."""

from __future__ import annotations

import datetime
from ipaddress import ip_address

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from drillyard.inputs.topology_file import parse_topology
from drillyard.probes.certificates import certificate_problems

provokes = pytest.mark.provokes
SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH


class TlsFiles:
    """A test CA, the PD and TiKV certificates that it issued, and a topology file that uses them."""

    def __init__(self, folder):
        self.folder, self.keys = folder, {}
        for name in ("ca", "pd", "tikv"):
            self.issue(name)
        self.issue("other", by="other")
        self.topology = folder / "tls.toml"
        self.topology.write_text(
            "pd = 1\ntikv = 1\n"
            + "".join(
                f'{role}-config.security = {{ {ca} = "{folder}/ca.pem", cert-path = "{folder}/{role}.pem", '
                f'key-path = "{folder}/{role}.key" }}\n'
                for role, ca in (("pd", "cacert-path"), ("tikv", "ca-path"))
            )
        )

    def issue(self, name, by="ca", days=(-1, 1), host="127.0.0.1", purposes=(SERVER, CLIENT)):
        key = self.keys[name] = ec.generate_private_key(ec.SECP256R1())
        issuer, subject = (x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, one)]) for one in (by, name))
        valid = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=day) for day in days)
        certificate = (
            x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number(), *valid)
            .add_extension(x509.BasicConstraints(ca=name == by, path_length=None), critical=True)
            .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address(host))]), critical=False)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .sign(self.keys[by], hashes.SHA256())
        )
        (self.folder / f"{name}.pem").write_bytes(certificate.public_bytes(Encoding.PEM))
        (self.folder / f"{name}.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))

    def problems(self, real=("pd0",)):
        return certificate_problems(parse_topology(self.topology.read_text()).members, real)


DEFECTS = {
    "has expired": lambda files: files.issue("tikv", days=(-2, -1)),
    "not yet valid": lambda files: files.issue("tikv", days=(1, 2)),
    "issuer": lambda files: files.issue("tikv", by="other"),
    "purpose": lambda files: files.issue("tikv", purposes=[SERVER]),
    "mismatch": lambda files: files.issue("tikv", host="127.0.0.9"),
    "cannot be read": lambda files: (files.folder / "tikv.key").unlink(),
    "and unencrypted key": lambda files: (files.folder / "other.key").replace(files.folder / "tikv.key"),
    "PEM": lambda files: (files.folder / "tikv.pem").write_text("half"),
}


@pytest.mark.parametrize("words", DEFECTS)
def test_each_tls_file_defect_is_reported(tmp_path, words):
    files = TlsFiles(tmp_path)
    assert files.problems() == {}
    DEFECTS[words](files)
    ((member, problem),) = files.problems().items()
    assert member == "tikv0"
    assert f"{tmp_path}/tikv." in problem
    assert words in problem.replace(str(tmp_path), "")
    assert bool(files.problems(real=())) == (words != "mismatch")


def test_wrong_ca_is_reported_only_for_the_affected_member(tmp_path):
    files = TlsFiles(tmp_path)
    files.topology.write_text(files.topology.read_text().replace("/ca.pem", "/other.pem", 1))
    assert list(files.problems()) == ["pd0"]


@provokes("bad-certificate")
def test_a_certificate_that_expires_and_is_renewed(drillyard, tmp_path):
    files = TlsFiles(tmp_path)
    assert drillyard("up", "--topology", str(files.topology)).code == 0
    DEFECTS["has expired"](files)
    cause = drillyard("verify", "--json").document["error"]["cause"]
    assert (cause["name"], cause["members"]) == ("bad-certificate", ["tikv0"])
    files.issue("tikv")
    assert drillyard("verify", "--wait").code == 0


@pytest.mark.parametrize("words", ["issuer", "and unencrypted key"])
def test_a_start_with_bad_files(drillyard, tmp_path, words):
    files = TlsFiles(tmp_path)
    DEFECTS[words](files)
    cause = drillyard("up", "--topology", str(files.topology), "--timeout", "3", "--json").document["error"]["cause"]
    assert (cause["name"], cause["members"]) == ("bad-certificate", ["tikv0"])
