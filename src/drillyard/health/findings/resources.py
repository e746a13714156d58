"""Rules for members that are running out of memory or open files, or will once their caches have filled."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress

from drillyard.health.findings import metrics
from drillyard.health.findings.overload import NEAR_LIMIT
from drillyard.health.findings.rule import Match, list_briefly, names_of, rule
from drillyard.health.findings.survey import Survey, SurveyedMember
from drillyard.inputs.limits import BadInput
from drillyard.inputs.quantities import parse_bytes

CACHE = "storage.block-cache.capacity"
DEFAULT_CACHE_SHARE, MAX_CACHE_SHARE = 0.45, 0.6  # TiKV expects to use two thirds more than its cache


@rule("near-limit", f"a member uses over {NEAR_LIMIT:.0%} of its memory or open file limit")
def near_limit(survey: Survey) -> Iterator[Match]:
    for resource, used, limit, fix in (
        ("memory", metrics.MEMORY, metrics.MEMORY_QUOTA, f"add memory, or lower `{CACHE}`"),
        ("memory", metrics.MEMORY, metrics.PD_MEMORY_QUOTA, "add memory; PD needs more as the regions grow in number"),
        ("open file", metrics.OPEN_FILES, metrics.MAX_OPEN_FILES, "look for leaked connections, or raise the limit"),
    ):
        shares = {
            one.name: one.metrics.highest(used) / (one.metrics.highest(limit) or math.inf) for one in survey.members
        }
        if near := [one for one in survey.members if shares[one.name] > NEAR_LIMIT]:
            uses = (f"{name} uses {shares[name]:.0%} of its {resource} limit" for name in names_of(near))
            yield Match(names_of(near), list_briefly(uses), near[0].metrics_command(used), fix, is_critical=False)


def block_cache_bytes(store: SurveyedMember) -> int:
    with suppress(BadInput):
        return parse_bytes(store.settings.get(CACHE) or 0)
    return 0


def find_shared_hosts(survey: Survey) -> dict[str, list[SurveyedMember]]:
    """Return the stores of each host that has several, going by their addresses."""
    hosts = defaultdict(list)
    for store in (one for one in survey.stores if one.is_active):
        hosts[store.address.rpartition(":")[0]].append(store)
    return {host: stores for host, stores in hosts.items() if len(stores) > 1}


def do_caches_exceed(stores: list[SurveyedMember], memory_bytes: float) -> bool:
    return sum(map(block_cache_bytes, stores)) > MAX_CACHE_SHARE * memory_bytes


@rule("memory-overcommitted", f"the block caches of a host's stores may take over {MAX_CACHE_SHARE:.0%} of its memory")
def caches_overcommit_host(survey: Survey) -> Iterator[Match]:
    for host, stores in find_shared_hosts(survey).items():
        if (total := survey.host_memory_bytes.get(host)) and do_caches_exceed(stores, total):
            share = sum(map(block_cache_bytes, stores)) / total
            yield Match(
                names_of(stores),
                f"the block caches of {list_briefly(names_of(stores))} may take {share:.0%} of their host's memory",
                f"{stores[0].curl('/config')} | jq '.storage.\"block-cache\".capacity'",
                f"lower `{CACHE}` to about {int(DEFAULT_CACHE_SHARE * total / len(stores)) >> 20}MiB on each of these "
                "stores, both online and in its configuration file",
                is_critical=False,
            )


RULES = (near_limit, caches_overcommit_host)
