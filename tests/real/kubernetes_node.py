"""Provides Kubernetes for the tests, from the context in DRILLYARD_TEST_CONTEXT or by starting a local node."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

from compose_subject import REAL_PD

from tests.support.shell import Shell

ROOT = Path(__file__).parents[2]
CACHE = Path(os.environ.get("DRILLYARD_CACHE") or ROOT / ".cache") / "kubernetes"
SCRIPT = ROOT / "scripts" / "kubernetes-node"


class Node:
    def __init__(self, context, environment):
        self.context = context
        self.environment = environment

    def kubectl(self, *words, given=None, check=True):
        program = shutil.which("kubectl", path=f"{CACHE}/env/bin{os.pathsep}{os.environ['PATH']}")
        command = [program, "--context", self.context, "--cache-dir", CACHE / "kubectl", *words]
        done = subprocess.run(
            command, env=os.environ | self.environment, input=given, capture_output=True, text=True, timeout=200
        )
        assert not check or done.returncode == 0, done.stderr
        return done.stdout

    def items(self, namespace, kinds):
        return json.loads(self.kubectl("-n", namespace, "get", kinds, "-o", "json"))["items"]

    def names(self, namespace, kinds):
        return sorted(one["metadata"]["name"] for one in self.items(namespace, kinds))

    @contextmanager
    def shell(self, home):
        """Yield a CLI runner for this node.

        Memory limits are off because the node does not manage the memory cgroup.
        """
        shell = Shell(home, patience_s=400)
        shell.env |= self.environment | {"PD_IMAGE": REAL_PD.pd, "TIKV_IMAGE": REAL_PD.tikv}
        shell.env |= {"PD_MEMORY": "0", "TIKV_MEMORY": "0", "VOLUME_SIZE": "1GiB"}
        try:
            yield shell
        finally:
            shell("down", "--all", "--delete-data")


@contextmanager
def running():
    if context := os.environ.get("DRILLYARD_TEST_CONTEXT"):
        yield Node(context, {})
        return
    subprocess.run([SCRIPT, "install"], check=True, timeout=1200)
    with subprocess.Popen(
        [SCRIPT, "run", CACHE / "node"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout.readline() == "ready\n", f"see {CACHE}/node/log"
        yield Node("node", {"KUBECONFIG": str(CACHE / "node" / "kubeconfig")})
