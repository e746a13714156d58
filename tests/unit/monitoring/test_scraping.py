"""Tests for the Prometheus scrape configuration of members that use TLS."""

from __future__ import annotations

import yaml

from drillyard.model.topology import Role
from drillyard.monitoring.scraping import ScrapeTls, scrape_config, server_name


def test_members_with_different_certificates_keep_job_label() -> None:
    shared, own = ScrapeTls("/ca", "/a", "/a.key", "a"), ScrapeTls("/ca", "/b", "/b.key", "b")
    targets = {Role.TIKV: {"tikv0": "h:0", "tikv1": "h:1", "tikv2": "h:2"}}
    text = scrape_config("c", targets, 5, 9180, secured={"h:0": shared, "h:1": own, "h:2": shared})
    found = {
        target["targets"][0]: (target["labels"].get("job", job["job_name"]), job.get("tls_config", {}).get("cert_file"))
        for job in yaml.safe_load(text)["scrape_configs"]
        for target in job["static_configs"]
    }
    assert found == {
        "h:0": ("tikv", "/a"),
        "h:1": ("tikv", "/b"),
        "h:2": ("tikv", "/a"),
        "127.0.0.1:9180": ("drillyard", None),
    }


def test_server_name_prefers_address_listed_in_certificate() -> None:
    assert server_name("127.0.0.1:1", ["pd.test", "127.0.0.1"]) == "127.0.0.1"
    assert server_name("127.0.0.1:1", ["pd.test"]) == "pd.test"
