"""Tests `verify` on real stores in containers while one store is partitioned from the others."""

from __future__ import annotations

import time

import pytest
from compose_subject import REAL_PD
from links import Cuts, containers
from plain_compose import image_of_binary

from drillyard.runtimes.contract import ContainerImages

NAME = "real-cut"
CUT_S = 40
pytestmark = pytest.mark.timeout(600)


def test_no_store_may_fail_while_one_is_cut_from_the_others(real_tikv, tmp_path):
    with (
        image_of_binary(real_tikv, tmp_path / "image") as image,
        containers(tmp_path / "home", NAME, ContainerImages(REAL_PD.pd, image)) as yard,
    ):
        cuts = Cuts(f"drillyard-{NAME}")
        for cut, *others in (("tikv0", "tikv1", "tikv2"), ("tikv1", "tikv0", "tikv2")):
            for other in others:
                cuts.between(cut, other)
            until = time.monotonic() + CUT_S
            while time.monotonic() < until:
                document = yard("verify", "--name", NAME, "--json").document
                assert not document["report"]["survivability"]["tikv"]["may_fail"]
            cause = document["error"]["cause"]
            assert (cause["name"], cause["members"]) == ("link-cut", [cut])

            cuts.mend()
            healed = yard("verify", "--wait", "--name", NAME, "--timeout", "100", "--json")
            assert healed.code == 0, healed
            assert healed.document["report"]["survivability"]["tikv"]["may_fail"] == 1
