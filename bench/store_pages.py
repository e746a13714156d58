"""The `/config` and `/metrics` pages of an idle store, built from recordings of TiKV 8.1 so that their size is real."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import cache
from itertools import islice, product
from pathlib import Path
from typing import Any

RECORDINGS = Path(__file__).with_name("recordings")
MAX_LABEL_SETS = 64  # the recording has each label's values, but not which combinations occur
BUCKETS = tuple(f"{0.00005 * 2**power:g}" for power in range(20))
SAMPLES = 1000  # each histogram also has one slow sample, as on any store that has run for long, so it is read twice


@cache
def config_page() -> bytes:
    return (RECORDINGS / "tikv-config.json").read_bytes()


@cache
def metrics_page() -> bytes:
    metrics = map(json.loads, (RECORDINGS / "tikv-metrics.jsonl").read_text(encoding="utf-8").splitlines())
    return "".join(f"{line}\n" for metric in metrics for line in _format_metric(metric)).encode()


def _format_metric(metric: dict[str, Any]) -> Iterator[str]:
    name = metric["name"]
    yield f"# HELP {name} {name.replace('_', ' ')}"
    yield f"# TYPE {name} {metric['type']}"
    choices = ([f'{label}="{value}"' for value in values] for label, values in metric["labels"].items())
    for labels in islice(product(*choices), MAX_LABEL_SETS):
        if metric["type"] == "histogram":
            yield from (_format_sample(f"{name}_bucket", *labels, f'le="{bound}"', value=SAMPLES) for bound in BUCKETS)
            yield _format_sample(f"{name}_bucket", *labels, 'le="+Inf"', value=SAMPLES + 1)
            yield from (_format_sample(f"{name}_{part}", *labels, value=SAMPLES + 1) for part in ("sum", "count"))
        else:
            yield _format_sample(name, *labels)


def _format_sample(name: str, *labels: str, value: int = 0) -> str:
    return f"{name}{{{','.join(labels)}}} {value}" if labels else f"{name} {value}"
