"""Example operator that starts or resumes unresponsive members, using only Prometheus, PD's API and `docker`.

./yard drill run store-lost --runtime compose --grade outcome --prometheus \
    --operator "exec:python3 examples/docker_operator.py"
"""

import json
import os
import subprocess
import time
import urllib.parse
import urllib.request

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
REPAIRS = {"exited": "start", "paused": "unpause"}  # container state -> the docker command that repairs it


def get(url):
    with DIRECT.open(url, timeout=5) as response:
        return json.load(response)


def docker(*words):
    return subprocess.run(["docker", *words], capture_output=True, text=True, check=True).stdout.strip()


def unresponsive_members():
    query = urllib.parse.urlencode({"query": "up == 0"})
    series = get(f"{os.environ['PROMETHEUS_URL']}/api/v1/query?{query}")["data"]["result"]
    return {one["metric"]["member"] for one in series}


def repair(member):
    labels = (f"project={os.environ['COMPOSE_PROJECT_NAME']}", f"service={member}")
    filters = [f"--filter=label=com.docker.compose.{label}" for label in labels]
    for line in docker("ps", "--all", "--format", "{{.Names}} {{.State}}", *filters).splitlines():
        container, state = line.split()
        if state in REPAIRS:
            print(f"{container} is {state}: docker {REPAIRS[state]}", flush=True)
            docker(REPAIRS[state], container)
            return True
    return False


def are_stores_up():
    try:
        stores = get(f"http://{os.environ['PD_ENDPOINT']}/pd/api/v1/stores")["stores"]
    except OSError:
        return False
    return all(one["store"]["state_name"] == "Up" for one in stores)


has_repaired = False
while True:
    silent = unresponsive_members()
    for member in silent:
        has_repaired |= repair(member)
    if has_repaired and not silent and are_stores_up():
        break
    time.sleep(2)
