"""Tests the Kubernetes runtime on a real cluster.

Two tests run in the `kubernetes` lane; the rest are marked `long`.
"""

import json
import os
import signal
import subprocess
import sys
from functools import partial

import pytest
import yaml
from compose_subject import EMULATED, REAL_PD
from kubernetes_node import running

from drillyard.cli import exit_codes
from drillyard.drills import catalogue
from drillyard.runtimes.kubernetes.manifests import labels_of
from drillyard.runtimes.kubernetes.namespace import PERMISSIONS
from tests.support.tls_files import write_certificate
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(1500)
KINDS = "statefulsets,services,configmaps,poddisruptionbudgets,pods"
CUSTOM_KIND = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: notes.example.test}
spec:
  group: example.test
  scope: Namespaced
  names: {kind: Note, plural: notes}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
"""
CLIENT = """
import socket, sys, tikv
hosts = dict(reversed(line.split()) for line in open(sys.argv[1]) if line[0] != "#")
import grpc
plain = grpc.insecure_channel
def channel(target, *more, **options):
    host, port = target.removeprefix("http://").split(":")
    return plain(f"{hosts[host]}:{port}", *more, **options)
grpc.insecure_channel = channel
with tikv.RawClient(sys.argv[2].split(",")) as client:
    print(client.get(b"cart").decode())
"""


@pytest.fixture(scope="module")
def node():
    with running() as node:
        yield node


@pytest.fixture
def shell(node, tmp_path):
    with node.shell(tmp_path / "home") as shell:
        yield shell


def named(shell, name):
    return lambda *words: shell(*words, "--name", name)


def up(node, yard, *more):
    return yard(
        "up", "--runtime", "kubernetes", "--context", node.context, "--profile", "laptop", "--timeout", "180", *more
    )


def ready(yard):
    ran = yard("verify", "--wait", "--timeout", "180")
    assert ran.code == exit_codes.OK, ran


def cause(yard):
    return yard("verify", "--json").document["error"]["cause"]


@pytest.mark.alone
def test_data_survives_all_pods_and_down_until_it_is_deleted(node, shell):
    yard, namespace = named(shell, "life"), "drillyard-life"
    report = up(node, yard, "--json").document["report"]
    assert (report["is_ready"], len(report["members"])) == (True, 6), report
    rendered = yard("render", "kubernetes", "--profile", "laptop").out
    assert node.kubectl("diff", "--server-side", "--field-manager=drillyard", "-f", "-", given=rendered) == ""
    assert yard("put", "cart", "3 bolts").code == exit_codes.OK

    assert yard("kill", "tikv1", "--json").document["member"]["exit"]["signal"] == "SIGKILL"
    assert "Welcome to TiKV" in yard("logs", "tikv1", "--tail", "999").out  # works while the container restarts
    assert cause(yard)["name"] == "stopped"
    assert "Welcome to TiKV" in yard("logs", "tikv1", "--tail", "999").out
    assert yard("start", "tikv1").code == exit_codes.OK
    ready(yard)

    before = {one["metadata"]["uid"] for one in node.items(namespace, "pods")}
    node.kubectl("-n", namespace, "delete", "pods", "--all", "--grace-period=5", "--wait=false")
    assert cause(yard)["name"] == "slow-start"
    ready(yard)
    assert before.isdisjoint(one["metadata"]["uid"] for one in node.items(namespace, "pods"))
    assert (ran := yard("get", "cart")).out == "3 bolts\n", ran

    assert yard("down").code == exit_codes.OK
    assert node.names(namespace, KINDS) == ["kube-root-ca.crt"]
    assert len(node.names(namespace, "persistentvolumeclaims")) == 6
    assert yard("logs", "pd0").out
    assert yard("up", "--timeout", "180").code == exit_codes.OK
    assert (ran := yard("get", "cart")).out == "3 bolts\n", ran

    ran = yard("down", "--delete-data")
    assert (ran.code, namespace in node.names("default", "namespaces")) == (exit_codes.OK, False), ran
    until(
        lambda: not [one for one in node.items("default", "pv") if one["spec"]["claimRef"]["namespace"] == namespace],
        timeout_s=180,
        interval_s=1,
    )
    assert not list(shell.home.glob("deployments/life/*.json"))


@pytest.fixture
def team(node, shell, tmp_path):
    """Yield kubectl for the locked-down namespace `team`. `shell` impersonates a user with rights only there."""
    kubectl = partial(node.kubectl, "-n", "team")
    kubectl("create", "namespace", "team")
    kubectl("label", "namespace", "team", "pod-security.kubernetes.io/enforce=restricted")
    kubectl("create", "quota", "team", "--hard=pods=2,requests.cpu=1,limits.cpu=8")
    kubectl(
        "create",
        "secret",
        "docker-registry",
        "registry",
        "--docker-server=localhost",
        "--docker-username=a",
        "--docker-password=b",
    )
    for resource in PERMISSIONS.keys() - {"namespaces"}:
        name = resource.replace("/", "-")
        kubectl("create", "role", name, f"--resource={resource}", f"--verb={','.join(PERMISSIONS[resource])}")
        kubectl("create", "rolebinding", name, f"--role={name}", "--user=guest")
    config = json.loads(kubectl("config", "view", "--minify", "--flatten", "-o", "json"))
    config["users"][0]["user"]["as"] = "guest"
    (tmp_path / "kubeconfig").write_text(json.dumps(config))
    shell.env["KUBECONFIG"] = str(tmp_path / "kubeconfig")
    kubectl("taint", "nodes", "--all", "team=db:NoSchedule")
    yield kubectl
    kubectl("taint", "nodes", "--all", "team-")
    kubectl("delete", "namespace", "team", "--wait=false")


@pytest.mark.alone
@pytest.mark.provokes("pod-rejected")
def test_a_cluster_runs_and_scales_back_in_a_restricted_namespace(node, shell, team):
    yard, options = named(shell, "guest"), ("--namespace", "team", "--pd", "1", "--tikv", "1")
    shell.env |= {"PD_CPU_LIMIT": "2", "TIKV_CPU_LIMIT": "2", "PULL_SECRETS": "registry", "TOLERATIONS": "team=db"}
    assert "create namespaces" in up(node, yard).err
    team("create", "service", "clusterip", "pd", "--tcp=1")
    assert "services/pd in namespace team does not belong" in up(node, yard, *options).err
    team("delete", "service", "pd")
    before = node.names("team", f"{KINDS},pvc,secrets,quota,roles")
    assert (ran := up(node, yard, *options)).code == exit_codes.OK, ran
    assert "already holds another" in up(node, named(shell, "second"), *options).err
    assert [pod["spec"]["imagePullSecrets"] for pod in node.items("team", "pods")] == [[{"name": "registry"}]] * 2
    assert yard("put", "cart", "3 bolts").code == exit_codes.OK

    for role, count in (("--tikv", "3"), ("--pd", "2")):
        found = yard("scale", role, count, "--json").document["error"]["cause"]
        assert (found["name"], "exceeded quota" in str(found)) == ("pod-rejected", True), found
        assert (ran := yard("scale", role, "1")).code == exit_codes.OK, ran
        assert node.names("team", "pvc") == ["data-pd-0", "data-tikv-0"]
    team("patch", "quota", "team", "-p", '{"spec": {"hard": {"pods": 3}}}')
    assert (ran := yard("scale", "--tikv", "2")).code == exit_codes.OK, ran
    assert (ran := yard("get", "cart")).out == "3 bolts\n", ran

    assert yard("down", "--delete-data").code == exit_codes.OK
    assert node.names("team", f"{KINDS},pvc,secrets,quota,roles") == before


@pytest.mark.long
def test_a_failed_scale_out_is_undone_after_down(node, shell):
    yard = named(shell, "quota")
    assert up(node, yard, "--pd", "1", "--tikv", "1").code == exit_codes.OK
    yard("put", "cart", "3 bolts")
    node.kubectl("-n", "drillyard-quota", "create", "quota", "small", "--hard=pods=2")
    for words in (("scale", "--tikv", "2"), ("down",), ("up",)):
        assert (ran := yard(*words)).code == (exit_codes.OK if words == ("down",) else exit_codes.MEMBER_EXITED), ran
    assert (ran := yard("scale", "--tikv", "1")).code == exit_codes.OK, ran
    assert (ran := yard("get", "cart")).out == "3 bolts\n", ran

    assert yard("down").code == exit_codes.OK
    node.kubectl("-n", "drillyard-quota", "create", "quota", "cpu", "--hard=limits.cpu=1")
    assert "must specify limits.cpu" in str(yard("up", "--json").document["error"]["cause"])
    assert yard("logs", "pd0").out == ""  # not the log of the earlier run
    node.kubectl("-n", "drillyard-quota", "delete", "quota", "--all")


@pytest.mark.long
@pytest.mark.skipif(bool(os.environ.get("DRILLYARD_TEST_CONTEXT")), reason="relies on the limits of the local node")
@pytest.mark.provokes("limit-unsupported", "volume-not-writable")
def test_settings_that_the_node_cannot_honour_have_a_cause_and_a_fix(node, shell):
    yard, fixed = named(shell, "unfit"), {"PD_MEMORY": "0", "POD_USER": "0"}
    start = partial(up, node, yard, "--pd", "1", "--tikv", "1", "--json")
    for wrong, name in (({"PD_MEMORY": "512MiB"}, "limit-unsupported"), ({"POD_USER": "1000"}, "volume-not-writable")):
        shell.env |= fixed | wrong
        assert (error := start().document["error"])["cause"]["name"] == name, error
        shell.env |= fixed
        assert [yard("down").code, start().code, yard("down").code] == [exit_codes.OK] * 3


@pytest.mark.long
def test_root_only_volumes_and_relays_only_cause_warnings(node, shell):
    yard, volumes = named(shell, "root"), ("root-only-0", "root-only-1")
    for name in volumes:
        spec = {"storageClassName": "root-only", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}
        spec["hostPath"] = {"path": f"/var/lib/kubelet/{name}-{os.getpid()}", "type": "DirectoryOrCreate"}
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
        node.kubectl("create", "-f", "-", given=json.dumps(volume))
    shell.env["STORAGE_CLASS"] = "root-only"
    try:
        assert (ran := up(node, yard, "--pd", "1", "--tikv", "1", "--relays")).code == exit_codes.OK, ran
        assert all(text in ran.out + ran.err for text in ("--relays has no effect", "with POD_USER=0")), ran
        assert yard("down").code == exit_codes.OK
        ran = yard("up", "--timeout", "180")
        assert (ran.code, "POD_USER" in ran.out + ran.err) == (exit_codes.OK, False), ran
    finally:
        node.kubectl("delete", "pv", *volumes, "--wait=false")


@pytest.mark.long
def test_a_drill_runs_without_noise_that_pods_cannot_inject(node, shell):
    shell.env["DRILLYARD_CONTEXT"] = node.context
    ran = shell("drill", "run", "host-dead", "--runtime", "kubernetes", "--operator", "expert", "--seed", "6", "--json")
    assert ran.document["trial"]["result"] == "passed", ran


@pytest.mark.long
def test_members_faults_load_and_clients(node, shell, tmp_path):
    yard = named(shell, "work")
    assert up(node, yard).code == exit_codes.OK
    until(lambda: "tolerates   1 PD failure and 1 TiKV failure" in yard("status").out, timeout_s=180, interval_s=1)
    assert yard("pause", "pd1").code == exit_codes.OK
    assert cause(yard)["name"] == "paused"
    assert yard("resume", "pd1").code == exit_codes.OK
    assert yard("stop", "tikv2", "--json").document["member"]["exit"] == {
        "code": 0,
        "signal": None,
        "asked": True,
        "oom": False,
    }
    assert yard("stop", "tikv2").code == exit_codes.BAD_INPUT
    assert [yard(*words).code for words in (("start", "tikv2"), ("restart", "pd2"))] == [0, 0]
    ready(yard)

    for kind, name in (("kill", "killed"), ("pause", "paused")):
        assert yard("fault", "add", kind, "tikv0").code == exit_codes.OK
        assert (cause(yard)["name"], cause(yard)["members"]) == (name, ["tikv0"])
        load = yard("load", "a", "--duration", "3", "--rate", "50", "--keys", "20", "--json").document["load"]
        assert (load["acknowledged"] > 0, load["lost"]) == (True, 0)
        assert yard("fault", "heal", "--all").code == exit_codes.OK
        ready(yard)
    assert yard("diagnose").code == exit_codes.OK

    yard("put", "cart", "3 bolts")
    (tmp_path / "hosts").touch()
    with shell.begin("connect", "--forward", "--write-hosts", str(tmp_path / "hosts"), "--name", "work") as forwarding:
        try:
            assert "hosts" in forwarding.stdout.readline()
            endpoints = yard("connect").out.splitlines()[0]
            read = subprocess.run(
                [sys.executable, "-c", CLIENT, tmp_path / "hosts", endpoints],
                capture_output=True,
                text=True,
                timeout=60,
            )
            assert read.stdout == "3 bolts\n", read.stderr
        finally:
            forwarding.send_signal(signal.SIGTERM)


@pytest.mark.long
def test_a_cluster_grows_and_shrinks_with_its_claims(node, shell):
    yard = named(shell, "size")
    assert up(node, yard, "--pd", "1", "--tikv", "1").code == exit_codes.OK
    yard("put", "cart", "3 bolts")
    for pd, tikv in ((3, 3), (2, 1)):
        ran = yard("scale", "--pd", str(pd), "--tikv", str(tikv))
        assert ran.code == exit_codes.OK, ran
        assert [len(node.names("drillyard-size", kind)) for kind in ("pods", "pvc")] == [pd + tikv] * 2
    assert (ran := yard("get", "cart")).out == "3 bolts\n", ran


@pytest.mark.long
@pytest.mark.parametrize("name", catalogue.names("basics"))
def test_basics_are_graded(node, shell, name):
    shell.env["DRILLYARD_CONTEXT"] = node.context
    trial = shell(
        "drill", "run", name, "--runtime", "kubernetes", "--operator", "rules", "--seed", "1", "--json"
    ).document
    assert trial["trial"]["result"] == "passed", trial
    assert "drillyard-drill" not in node.names("default", "namespaces")


@pytest.mark.long
@pytest.mark.provokes("unschedulable", "unbound-claim", "missing-image")
@pytest.mark.parametrize(
    ("variable", "value", "name"),
    [
        ("PD_MEMORY", "100000GiB", "unschedulable"),
        ("STORAGE_CLASS", "none-such", "unbound-claim"),
        ("PD_IMAGE", "localhost/none-such:1", "missing-image"),
    ],
)
def test_a_pod_that_does_not_start_has_its_cause(node, shell, variable, value, name):
    yard, usual = named(shell, "stuck"), dict(shell.env)
    shell.env[variable] = value
    document = up(node, yard, "--pd", "1", "--tikv", "1", "--json").document
    assert (document["exit_code"], document["error"]["cause"]["name"]) == (exit_codes.MEMBER_EXITED, name), document[
        "error"
    ]
    # A claim keeps its class, so that fix needs a new cluster. No data exists yet.
    assert yard("down", *["--delete-data"] * (name == "unbound-claim")).code == exit_codes.OK
    shell.env = usual
    assert (ran := up(node, yard, "--pd", "1", "--tikv", "1")).code == exit_codes.OK, ran


@pytest.mark.long
@pytest.mark.provokes("crash-loop")
@pytest.mark.parametrize(("flag", "name"), [("--version", "crash-loop"), ("--no-such=$(POD) x", "bad-flag")])
def test_a_server_that_ends_after_each_start_has_its_cause(node, shell, tmp_path, flag, name):
    (tmp_path / "t.toml").write_text(f'pd = 1\n[[tikv]]\nname = "only"\nflags = ["{flag}"]\n')
    yard = named(shell, "loop")
    words = "up", "--runtime", "kubernetes", "--context", node.context, "--topology", str(tmp_path / "t.toml")
    assert yard(*words, "--timeout", "180").code == exit_codes.MEMBER_EXITED
    until(lambda: (cause(yard)["name"], cause(yard)["members"]) == (name, ["only"]), timeout_s=180, interval_s=1)


@pytest.mark.long
def test_the_listed_permissions_are_needed_and_enough(node, shell):
    if "visitor" not in node.kubectl("config", "get-contexts", "-o", "name").split():
        pytest.fail("this test needs a context `visitor` for a user `visitor` with no permissions")
    yard = named(shell, "rbac")
    start = partial(yard, "up", "--runtime", "kubernetes", "--context", "visitor", "--pd", "1", "--tikv", "1", "--json")
    document = start().document
    assert (document["exit_code"], document["error"]["cause"]["name"]) == (
        exit_codes.COULD_NOT_START,
        "missing-permission",
    )
    assert shell("list", "--json").document["deployments"] == []
    rules = [
        {"apiGroups": ["", "apps", "batch", "policy"], "resources": [one], "verbs": verbs}
        for one, verbs in PERMISSIONS.items()
    ]
    role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "visitor"}}
    node.kubectl("apply", "-f", "-", given=json.dumps(role | {"rules": rules}))
    node.kubectl("create", "clusterrolebinding", "visitor", "--clusterrole=visitor", "--user=visitor")
    try:
        assert start("--timeout", "180").code == exit_codes.OK
        assert [yard(*words).code for words in (("restart", "tikv0"), ("logs",), ("down", "--delete-data"))] == [
            0,
            0,
            0,
        ]
        assert "drillyard-rbac" in node.names("default", "namespaces")  # this user cannot see everything in it
        node.kubectl("delete", "namespace", "drillyard-rbac")
    finally:
        node.kubectl("delete", "clusterrolebinding,clusterrole", "visitor")


@pytest.mark.long
def test_objects_of_others_are_left_alone(node, shell, tmp_path):
    yard, namespace = named(shell, "shared"), "drillyard-shared"
    assert "--context" in yard("up", "--runtime", "kubernetes").err
    assert up(node, yard, "--pd", "1", "--tikv", "1").code == exit_codes.OK
    with node.shell(tmp_path / "other") as other:
        assert "does not belong to this cluster" in up(node, named(other, "shared")).err
    kubectl = partial(node.kubectl, "-n", namespace)
    kubectl("apply", "-f", "-", given=CUSTOM_KIND)
    kubectl("wait", "--for=condition=Established", "crd/notes.example.test")
    kubectl("apply", "-f", "-", given="apiVersion: example.test/v1\nkind: Note\nmetadata: {name: theirs}")
    kubectl("create", "cronjob", "theirs", "--image=localhost/none", "--schedule=0 0 29 2 *")
    kubectl("create", "serviceaccount", "theirs")
    kubectl("create", "rolebinding", "theirs", "--clusterrole=view", "--user=someone")
    kubectl("create", "configmap", "theirs")
    kubectl("label", "configmap", "theirs", *(f"{key}={value}" for key, value in labels_of("shared").items()))
    theirs = [f"{kind}/theirs" for kind in ("configmaps", "cronjobs", "notes", "rolebindings", "serviceaccounts")]
    ran = yard("down", "--delete-data", "--json")
    assert (ran.code, f'it also contains {", ".join(theirs)}"' in ran.out) == (exit_codes.OK, True), ran
    kubectl("get", *theirs)
    assert node.names(namespace, f"{KINDS},pvc") == ["kube-root-ca.crt", "theirs"]
    node.kubectl("delete", f"namespace/{namespace}", "crd/notes.example.test")


@pytest.mark.long
def test_rendered_manifests_are_adopted(node, shell):
    yard = named(shell, "mine")
    node.kubectl("apply", "-f", "-", given=yard("render", "kubernetes", "--pd", "1", "--tikv", "1").out)
    try:
        assert "adopt mine" in up(node, yard).err
        assert "does not belong" in up(node, yard, "--namespace", "drillyard-mine").err
        node.kubectl("-n", "drillyard-mine", "rollout", "status", "statefulset/tikv")
        assert (ran := shell("adopt", "mine", "--context", node.context)).code == exit_codes.OK, ran
        ready(yard)
        assert "Welcome to TiKV" in yard("logs", "tikv-0", "--tail", "999").out
        assert yard("down").code == exit_codes.OK
        assert node.names("drillyard-mine", "pods") == ["pd-0", "tikv-0"]
    finally:
        node.kubectl("delete", "namespace", "drillyard-mine")


def with_tls(rendered):
    """Yield the rendered objects with TLS from the Secret `tls`, and with PD on another port."""
    for one in yaml.safe_load_all(rendered.replace("http://", "https://").replace("2379", "3379")):
        if one["kind"] == "ConfigMap":
            one["data"]["pd-0.flags"] += "--cacert=/tls/cert.pem\n--cert=/tls/cert.pem\n--key=/tls/key.pem\n"
            files = 'ca-path = "/tls/cert.pem"\ncert-path = "/tls/cert.pem"\nkey-path = "/tls/key.pem"\n'
            one["data"]["tikv-0.toml"] += f"[security]\n{files}"
        elif one["kind"] == "StatefulSet":
            pod = one["spec"]["template"]["spec"]
            pod["volumes"].append({"name": "tls", "secret": {"secretName": "tls"}})
            pod["containers"][0]["volumeMounts"].append({"name": "tls", "mountPath": "/tls"})
            pod["containers"][0]["readinessProbe"] = {"tcpSocket": {"port": "client"}, "periodSeconds": 2}
        yield one


@pytest.mark.long
def test_a_cluster_with_tls_is_adopted(node, shell, tmp_path):
    yard, kubectl = named(shell, "safe"), partial(node.kubectl, "-n", "safe")
    adopt = partial(shell, "adopt", "safe", "--context", node.context, "--namespace", "safe")
    for folder in (own := tmp_path / "own", other := tmp_path / "other"):
        folder.mkdir()
        write_certificate(folder, "pd-0.pd.safe.svc")
    client = f"--cert={own}/cert.pem", f"--key={own}/key.pem"
    kubectl("create", "namespace", "safe")
    try:
        kubectl("create", "secret", "generic", "tls", f"--from-file={own}")
        rendered = yard("render", "kubernetes", "--pd", "1", "--tikv", "1", "--namespace", "safe").out
        kubectl("apply", "-f", "-", given=yaml.safe_dump_all(with_tls(rendered)))
        kubectl("rollout", "status", "statefulset/tikv")
        assert "--cacert" in adopt().err
        assert "cannot load the TLS files" in adopt(f"--cacert={own}/none", *client).err
        assert "certificate" in adopt(f"--cacert={other}/cert.pem", *client).err
        assert (ran := adopt(f"--cacert={own}/cert.pem", *client)).code == exit_codes.OK, ran
        ready(yard)
        assert shell("attach", "safe", "--allow-writes").code == exit_codes.OK
        assert (ran := yard("put", "cart", "3 bolts")).code == exit_codes.OK, ran
        assert (ran := yard("get", "cart")).out == "3 bolts\n", ran
        assert yard("down").code == exit_codes.OK
    finally:
        kubectl("delete", "namespace", "safe")


def in_shape_of_operator(prefix, key):
    """Yield manifests that resemble TiDB Operator's.

    PD gets --initial-cluster only while it has no member/wal directory, and TiKV connects to PD through a Service.
    """
    pd = """how="--initial-cluster=$POD=http://$AT:2380"; [ ! -d /data/member/wal ] || how=
exec /pd-server --name=$POD --data-dir=/data $how --client-urls='http://[::]:2379' --peer-urls='http://[::]:2380' \\
--advertise-client-urls=http://$AT:2379 --advertise-peer-urls=http://$AT:2380"""
    tikv = """printf 'rocksdb.max-open-files = 256\\nraftdb.max-open-files = 256\\n' >/tmp/t.toml
exec /tikv-server --data-dir=/data --capacity=0 --pd=http://basic-pd:2379 --addr=0.0.0.0:20160 \\
--status-addr=0.0.0.0:20180 --advertise-addr=$AT:20160 --config=/tmp/t.toml"""
    for role, script, image in (("pd", pd, EMULATED.pd), ("tikv", tikv, REAL_PD.tikv)):
        name = f"basic-{role}"
        labels = {f"{prefix}managed-by": "tidb-operator", prefix + key: "basic", f"{prefix}component": role}
        variables = [
            {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
            {"name": "AT", "value": f"$(POD).{name}-peer.tidb.svc"},
        ]
        container = {"name": role, "image": image, "command": ["sh", "-c", script], "env": variables}
        container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        pod = {"containers": [container], "terminationGracePeriodSeconds": 2}
        spec = {"serviceName": f"{name}-peer", "selector": {"matchLabels": labels}}
        spec |= {"template": {"metadata": {"labels": labels}, "spec": pod}}
        spec |= {"volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}]}
        yield {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": spec}
        for suffix, more in (("", {}), ("-peer", {"clusterIP": "None", "publishNotReadyAddresses": True})):
            spec = {"selector": labels, "ports": [{"port": 2379}], **more}
            yield {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name + suffix}, "spec": spec}


@pytest.mark.long
@pytest.mark.parametrize(("prefix", "key"), [("app.kubernetes.io/", "instance"), ("pingcap.com/", "cluster")])
def test_pods_of_an_operator_are_adopted_and_only_read(node, shell, prefix, key):
    yard, place = named(shell, "basic"), ("--context", node.context, "--namespace", "tidb")
    node.kubectl("create", "namespace", "tidb")
    try:
        node.kubectl("-n", "tidb", "apply", "-f", "-", given=yaml.safe_dump_all(in_shape_of_operator(prefix, key)))
        until(lambda: shell("adopt", "basic", *place).code == exit_codes.OK, timeout_s=180, interval_s=1)
        assert "clusters in this namespace: basic" in shell("adopt", "other", *place).err
        assert yard("act", "set", "setting=replication.max-replicas", "value=1", "--yes").code == exit_codes.BAD_INPUT
        assert shell("attach", "basic", "--allow-actions").code == exit_codes.OK
        until(
            lambda: yard("act", "set", "setting=replication.max-replicas", "value=1", "--yes").code == exit_codes.OK,
            timeout_s=180,
            interval_s=1,
        )
        for _ in range(2):
            report = yard("verify", "--wait", "--timeout", "180", "--json").document["report"]
            assert (report["is_ready"], report["were_writes_tried"]) == (True, False), report
            assert [one["name"] for one in report["members"]] == ["basic-pd-0", "basic-tikv-0"]
            assert "Welcome to TiKV" in yard("logs", "basic-tikv-0", "--tail", "999").out
            node.kubectl("-n", "tidb", "delete", "pod", "basic-pd-0")
        assert [yard(*words).code for words in (("kill", "basic-tikv-0"), ("down", "--delete-data"), ("down",))] == [
            2,
            2,
            0,
        ]
        assert node.names("tidb", "statefulsets") == ["basic-pd", "basic-tikv"]
    finally:
        node.kubectl("delete", "namespace", "tidb")
