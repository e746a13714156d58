"""Find out whether the pods' user can write to their volumes. Some provisioners, such as hostPath, ignore fsGroup."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress

from drillyard.errors import MissingPermission
from drillyard.model.topology import Role
from drillyard.runtimes.kubernetes import pod_logs
from drillyard.runtimes.kubernetes.api import KubernetesRefused
from drillyard.runtimes.kubernetes.manifests import DATA, VOLUME
from drillyard.runtimes.kubernetes.namespace import POLL_S, Namespace
from drillyard.system.waiting import CLOCK, Deadline

LOG_LINES = 100
# How real and emulated PD log EACCES. A container that has exited leaves no other evidence.
_DENIED_IN_LOG = re.compile(rf"{DATA}\b.*permission denied|Permission denied: '{DATA}\b")
_WRITE_TEST = ("/bin/sh", "-c", f"[ -w {VOLUME} ] || [ -w {DATA} ]")


async def probe_write_access(namespace: Namespace, timeout_s: float) -> bool | None:
    """Wait for the first PD to run, and return whether it can write to its volume.

    Return None on timeout, or if the PD fails for another reason, which the health checks then report.
    """
    name, deadline = namespace.plan.topology.of_role(Role.PD)[0].name, Deadline.after(CLOCK, timeout_s)
    while deadline.left_s:
        member = (await namespace.deployment()).member(name)
        with suppress(KubernetesRefused, MissingPermission):  # the test failed or is forbidden, or PD has just exited
            if not member.running:
                log = await pod_logs.tail(namespace, name, LOG_LINES, of_end=True)
                return False if any(_DENIED_IN_LOG.search(line) for line in log.lines) else None
            if not member.pending:
                if member.container and member.container.health == "healthy":  # in case a policy forbids exec
                    return True
                await namespace.api.run(namespace.plan.pods[name], Role.PD.value, _WRITE_TEST)
                return True
        await asyncio.sleep(POLL_S)
    return None
