"""Tests for the variables that configure pods, and for the plans that store them."""

from pathlib import Path

import pytest

from drillyard.errors import Misuse
from drillyard.model.topology import Topology
from drillyard.runtimes.kubernetes import plans
from drillyard.runtimes.kubernetes.manifests import build_objects
from drillyard.runtimes.kubernetes.pod_settings import PodSettings, resolve_settings

RECORDED = Path(__file__).with_name("kubernetes_plans")


def store_pod(settings):
    return build_objects("a", Topology.of(), settings)[-1]["spec"]["template"]["spec"]


def test_variables_reach_the_pod_and_are_remembered(monkeypatch):
    variables = {"TIKV_CPU": "0.5", "TIKV_CPU_LIMIT": "2", "TIKV_MEMORY": "0", "POD_USER": "7"}
    with monkeypatch.context() as patch:
        for name, value in (variables | {"PULL_SECRETS": "a, b", "TOLERATIONS": "x.io/y=db:NoSchedule,spot"}).items():
            patch.setenv(name, value)
        saved = resolve_settings(PodSettings(), None)
    pod = store_pod(resolve_settings(saved, None))
    assert pod["containers"][0]["resources"] == {"requests": {"cpu": "500m"}, "limits": {"cpu": "2000m"}}
    assert pod["securityContext"].items() >= {"runAsNonRoot": True, "runAsUser": 7, "fsGroup": 7}.items()
    assert pod["imagePullSecrets"] == [{"name": "a"}, {"name": "b"}]
    assert pod["tolerations"] == [
        {"key": "x.io/y", "operator": "Equal", "value": "db", "effect": "NoSchedule"},
        {"key": "spot", "operator": "Exists"},
    ]
    monkeypatch.setenv("TOLERATIONS", "-")
    assert "tolerations" not in store_pod(resolve_settings(saved, None))


@pytest.mark.parametrize(
    "setting", ["PD_CPU=nan", "PD_CPU_LIMIT=50m", "POD_USER=-1", "PULL_SECRETS=a,", "TOLERATIONS=a:Never"]
)
def test_an_invalid_variable_is_named(monkeypatch, setting):
    name, value = setting.split("=")
    monkeypatch.setenv(name, value)
    with pytest.raises(Misuse, match=name):
        resolve_settings(PodSettings(), None)


def test_an_earlier_plan_keeps_the_user_that_wrote_its_data():
    plan = plans.load(RECORDED / "earlier")
    assert plan.owns_namespace
    assert "runAsUser" not in store_pod(plan.settings)["securityContext"]


def test_a_recorded_plan_for_an_existing_namespace():
    plan = plans.load(RECORDED / "guest")
    assert (plan.owns_namespace, plan.settings.user, plan.settings.pull_secrets) == (False, 1000, ("registry",))
    assert plan.topology.member("pd0").host == "pd-0.pd.team.svc"
