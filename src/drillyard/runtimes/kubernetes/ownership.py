"""Decide which Kubernetes objects belong to a cluster.

Labels are not enough, because a cluster with the same name in another Drillyard home directory has the same labels.
One object, the owner record, therefore carries the cluster's random token. That object is the namespace if Drillyard
created it, and otherwise a ConfigMap, because a namespace that an administrator provides is never modified.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress

from drillyard.errors import PlanDiffers, RuntimeRefusal
from drillyard.runtimes.kubernetes.api import KubernetesApi
from drillyard.runtimes.kubernetes.manifests import Object
from drillyard.runtimes.kubernetes.plans import KubernetesPlan

OWNER, RELEASED = "drillyard/owner", ""  # the annotation for the token, and its value once the cluster is deleted
OWNER_CONFIG_MAP = "drillyard-owner"
CLAIMS = "persistentvolumeclaims"
MANAGED_KINDS = ("statefulsets", "poddisruptionbudgets", "services", "configmaps")
MAX_NAMED = 10
# The names of the objects in `manifests`, and of those that Kubernetes derives from them.
_OWN_NAMES = {
    **dict.fromkeys((*MANAGED_KINDS, "endpoints"), "pd|tikv"),
    "configmaps": "members",
    "pods": r"(pd|tikv)-\d+",
    CLAIMS: r"data-(pd|tikv)-\d+",
}
# Objects that the platform adds to every namespace.
_SYSTEM_OBJECTS = {
    "configmaps": ("kube-root-ca.crt", "istio-ca-root-cert", "openshift-service-ca.crt"),
    "serviceaccounts": ("default",),
}


def is_owned(plan: KubernetesPlan, plural: str, one: Object) -> bool:
    """True if the object has the cluster's labels and one of its names. A user's copy has only the labels."""
    return _has_labels(plan, one) and _is_own_name(plural, one["metadata"]["name"])


def _has_labels(plan: KubernetesPlan, one: Object) -> bool:
    return plan.labels.items() <= dict(one["metadata"].get("labels", {})).items()


def _is_own_name(plural: str, name: str) -> bool:
    return plural in _OWN_NAMES and re.fullmatch(_OWN_NAMES[plural], name) is not None


def _token_of(record: Object) -> object:
    return record["metadata"].get("annotations", {}).get(OWNER)


async def is_claimed(api: KubernetesApi, plan: KubernetesPlan) -> bool:
    """True if the owner record exists and carries this cluster's token."""
    with suppress(PlanDiffers):
        return (record := await fetch_record(api, plan)) is not None and _token_of(record) == plan.owner
    return False


async def fetch_record(api: KubernetesApi, plan: KubernetesPlan) -> Object | None:
    """Return the owner record, or None if there is none. Raises PlanDiffers if it has another owner."""
    namespace = plan.place.namespace
    title = f"namespace {namespace} in context {plan.place.context!r}"
    if not plan.owns_namespace:
        found = await api.get("configmaps", OWNER_CONFIG_MAP)
        if found is not None and _token_of(found) != plan.owner:
            raise PlanDiffers(f"{title} already holds another Drillyard cluster", "use another --namespace")
        return found
    found = await api.get("namespaces", namespace)
    if found is None or (_has_labels(plan, found) and _token_of(found) in (RELEASED, plan.owner)):
        return found
    fix = "use another name (--name)"
    if _has_labels(plan, found):
        fix += f", or monitor it with `drillyard adopt {plan.name} --context {plan.place.context} --name {plan.name}`"
    else:
        fix += f", or add `--namespace {namespace}` to run in the existing namespace"
    raise PlanDiffers(f"{title} does not belong to this cluster", fix)


async def check_names_are_free(api: KubernetesApi, plan: KubernetesPlan) -> Object | None:
    """Return the owner record, if any. Raises PlanDiffers if a foreign object has a name that the cluster needs."""
    record, kinds = await fetch_record(api, plan), (*MANAGED_KINDS, CLAIMS, "pods")
    if record is None and plan.owns_namespace:
        return None
    has_token = record is not None and _token_of(record) == plan.owner
    for plural, found in zip(kinds, await asyncio.gather(*map(api.list, kinds)), strict=True):
        for name, one in found.items():
            if _is_own_name(plural, name) and not (has_token and _has_labels(plan, one)):
                raise PlanDiffers(
                    f"{plural}/{name} in namespace {plan.place.namespace} does not belong to this cluster",
                    f"use another {'--name' if plan.owns_namespace else '--namespace'}",
                )
    return record


async def claim(api: KubernetesApi, plan: KubernetesPlan) -> None:
    """Create the owner record, or take over a released one. If two processes race, only one succeeds."""
    record, mark = await check_names_are_free(api, plan), {OWNER: plan.owner}
    if record is None:
        kind, name = ("Namespace", plan.place.namespace) if plan.owns_namespace else ("ConfigMap", OWNER_CONFIG_MAP)
        metadata = {"name": name, "labels": plan.labels, "annotations": mark}
        await api.create({"apiVersion": "v1", "kind": kind, "metadata": metadata})
    elif _token_of(record) == RELEASED:
        await api.annotate("namespaces", record, mark)


async def reason_to_keep_namespace(api: KubernetesApi, plan: KubernetesPlan) -> str:
    """Explain why deleting the namespace could delete someone else's objects, or return "" if it cannot."""
    try:
        contents = await api.list_every_kind()
    except RuntimeRefusal as refused:
        return f"it could not be checked for other objects ({refused.problem})"
    names = sorted({f"{kind}/{one['metadata']['name']}" for kind, one in contents if _is_foreign(plan, kind, one)})
    more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
    return f"it also contains {', '.join(names[:MAX_NAMED])}{more}" if names else ""


def _is_foreign(plan: KubernetesPlan, plural: str, one: Object) -> bool:
    owners = one["metadata"].get("ownerReferences", ())
    is_derived = owners and all(_is_own_name(f"{owner['kind'].lower()}s", owner["name"]) for owner in owners)
    return not (is_derived or is_owned(plan, plural, one) or one["metadata"]["name"] in _SYSTEM_OBJECTS.get(plural, ()))
