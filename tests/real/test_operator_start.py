"""Tests that emulated members start with the configuration that TiDB Operator uses.

The members listen on all addresses, so this file reruns itself in a private network namespace.
"""

import http.client
import json
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

PORTS = (2379, 2380, 20160, 20180)
FILES = {
    "pd": """name = "basic-pd-0"
data-dir = "pd"
client-urls = "http://[::]:2379"
peer-urls = "http://[::]:2380"
advertise-client-urls = "http://[::1]:2379"
advertise-peer-urls = "http://[::1]:2380"
initial-cluster = "basic-pd-0=http://[::1]:2380"
""",
    "tikv": """storage.data-dir = "tikv"
pd.endpoints = ["http://127.0.0.1:2379"]
[server]
addr = "[::]:20160"
status-addr = "[::]:20180"
advertise-addr = "127.0.0.1:20160"
advertise-status-addr = "127.0.0.1:20180"
""",
}


def test_members_start_from_a_file_alone_on_every_address(tmp_path):
    command = ["unshare", "--map-root-user", "--net", sys.executable, __file__]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=200, check=False)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"ipv6": list(PORTS), "ipv4": list(PORTS), "write": 200}
    assert (tmp_path / "pd" / "member" / "wal").is_dir()


def is_open(host, port):
    with suppress(OSError), socket.create_connection((host, port), 10):
        return True
    return False


def observe():
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with ExitStack() as started:
        for role, text in FILES.items():
            Path(f"{role}.toml").write_text(text)
            command = [sys.executable, "-m", f"drillyard.emulator.{role}.server", f"--config={role}.toml"]
            started.callback(started.enter_context(subprocess.Popen(command, stdout=sys.stderr)).kill)
        deadline = time.monotonic() + 90
        while not all(is_open("::1", port) for port in PORTS) and time.monotonic() < deadline:
            time.sleep(0.2)
        found = {
            name: [port for port in PORTS if is_open(host, port)]
            for name, host in (("ipv6", "::1"), ("ipv4", "127.0.0.1"))
        }
        pd = http.client.HTTPConnection("127.0.0.1", 2379, timeout=30)
        pd.request("POST", "/pd/api/v1/config", '{"max-replicas": 1}', {"Host": "basic-pd.tidb:2379"})
        return found | {"write": pd.getresponse().status}


if __name__ == "__main__":
    print(json.dumps(observe()))
