"""`drillyard render`: generate files for Compose, Kubernetes, Prometheus and other tools, and example agents."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import (
    INTERVAL,
    begin_command,
    image_options,
    name_option,
    option,
    parse_receiver_url,
    run_with_recovery,
    shape_options,
)
from drillyard.cli.help_pages import DocumentedGroup
from drillyard.model.plurals import format_count

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from drillyard.model.topology import Topology


@click.group(
    no_args_is_help=True,
    help="Generate files for Compose, Kubernetes, Prometheus and more.",
    cls=DocumentedGroup,
    examples=["render compose > compose.yaml"],
)
def render() -> None:
    pass


@render.command("compose", examples=["render compose --tikv 5 > compose.yaml"])
@shape_options
@option("--monitoring", help="Add Prometheus and Grafana, with their configuration in the same file.")
@option("--net-admin", help="Give the members the NET_ADMIN capability, for faults made with tc or iptables.")
def render_compose(monitoring: bool, net_admin: bool, **shape: Any) -> int:
    """Print a standalone Docker Compose file."""
    from drillyard.api.options import ClusterOptions, render_compose

    return _print_rendered(
        lambda: render_compose(ClusterOptions(runtime="compose", **shape), monitoring=monitoring, net_admin=net_admin)
    )


def _print_rendered(make: Callable[[], str]) -> int:
    from drillyard.cli import exit_codes
    from drillyard.cli.runner import CommandRun
    from drillyard.output import console

    command = CommandRun("render", False)

    async def execute() -> int:
        text = make()
        return command.report_result(exit_codes.OK, lambda: console.print_line(text.rstrip("\n")))

    return run_with_recovery(command, execute)


@render.command("kubernetes", examples=["render kubernetes --name staging > cluster.yaml"])
@name_option
@shape_options
@image_options
@option("--namespace", help="Existing namespace for the objects (default: create one).", metavar="NAME")
def render_kubernetes(name: str, **wanted: Any) -> int:
    """Print the manifests for `up --runtime kubernetes`."""
    from drillyard.api.options import ClusterOptions, render_kubernetes

    return _print_rendered(lambda: render_kubernetes(ClusterOptions(runtime="kubernetes", **wanted), name))


@render.command("tidb-operator", examples=["render tidb-operator --name basic > tidb-cluster.yaml"])
@name_option
@shape_options
@option("--version", help="PD and TiKV version.", metavar="TAG")
def render_tidb_operator(name: str, version: str | None, **shape: Any) -> int:
    """Print a TidbCluster manifest for TiDB Operator 1.x."""
    from drillyard.runtimes.vendor_tools import render_tidb_cluster

    return _print_rendered(lambda: render_tidb_cluster(name, _build_topology(shape), version))


@render.command("tiup", examples=["render tiup --topology cluster.toml > topology.yaml"])
@shape_options
def render_tiup(**shape: Any) -> int:
    """Print a topology for `tiup cluster deploy`."""
    from drillyard.runtimes.vendor_tools import render_tiup_topology

    return _print_rendered(lambda: render_tiup_topology(_build_topology(shape)))


def _build_topology(shape: dict[str, Any]) -> Topology:
    """Build the requested topology. The timing profile defaults to `upstream`."""
    from drillyard.api.options import ClusterOptions
    from drillyard.model.topology import Profile, Topology

    return ClusterOptions(runtime="kubernetes", **shape).request("render").topology or Topology.of(
        profile=Profile.UPSTREAM
    )


interval_option = option(
    "--interval",
    type=INTERVAL,
    default=5,
    show_default=True,
    metavar="DURATION",
    help="Scrape interval, from 1s to 1h.",
)


@render.command("prometheus", examples=["render prometheus --rules alerts.yml > prometheus.yml"])
@name_option
@interval_option
@option(
    "--metrics", type=click.IntRange(1, 65535), metavar="PORT", help="Also scrape `drillyard watch --metrics PORT`."
)
@option("--rules", metavar="FILE", help="Write alerting rules to FILE and reference it in the configuration.")
def render_prometheus(name: str, interval: int, metrics: int | None, rules: str | None) -> int:
    """Print a scrape configuration for Prometheus."""
    from pathlib import Path

    from drillyard.cli import exit_codes
    from drillyard.monitoring.rules import alert_rules
    from drillyard.output import console

    command, yard = begin_command("render", False)
    rule_file = Path(rules).absolute() if rules else None

    async def execute() -> int:
        text = await yard.cluster(name).scrape_config(interval, metrics, str(rule_file or ""))
        if rule_file:
            _write_file(rule_file, alert_rules(interval, (await yard.cluster(name).status()).tiflash))
        return command.report_result(exit_codes.OK, lambda: console.print_line(text.rstrip("\n")))

    return run_with_recovery(command, execute)


@render.command("grafana", examples=["render grafana -o grafana"])
@option("--output", "-o", default="grafana", show_default=True, metavar="DIR", help="Output directory.")
@option(
    "--prometheus",
    default="http://127.0.0.1:9090",
    show_default=True,
    metavar="URL",
    help="Prometheus URL, as seen from Grafana.",
)
@interval_option
def render_grafana(output: str, prometheus: str, interval: int) -> int:
    """Write a Grafana dashboard and its provisioning files."""
    from pathlib import Path

    from drillyard.cli import exit_codes
    from drillyard.monitoring.grafana import provisioning_files
    from drillyard.monitoring.panels import CLUSTER_PANELS, WATCHER_PANELS
    from drillyard.output import console

    parse_receiver_url(prometheus)  # validates the URL
    command, _ = begin_command("render", False)
    folder = Path(output).absolute()

    async def execute() -> int:
        for path, text in provisioning_files(prometheus, interval, [*CLUSTER_PANELS, *WATCHER_PANELS]).items():
            _write_file(folder / path, text)
        return command.report_result(
            exit_codes.OK, lambda: console.print_line(f"start Grafana with GF_PATHS_PROVISIONING={folder}")
        )

    return run_with_recovery(command, execute)


@render.command("agent", examples=["render agent > agent.py", "render agent llm > agent.py"])
@click.argument("example", metavar="[on-call|llm]", default="on-call")
def render_agent(example: str) -> int:
    """Print an example agent, as a Python script to run or edit.

    on-call, the default, starts any member that has exited. llm lets a language model behind an OpenAI-compatible API
    handle the incident. Both use only the standard library. To grade one, pass --operator 'exec:python3 agent.py' to
    `drill run`; llm also needs a model's name after the file's. Only llm works in shifts and episodes.
    """
    from drillyard.operators.examples import read_example_agent

    return _print_rendered(lambda: read_example_agent(example))


@render.command("harbor", examples=["render harbor --suite oncall --trials 3", "render harbor --suite ./incidents"])
@click.argument("drills", metavar="[DRILL ...]", nargs=-1)
@option("--suite", help="Export the drills in this suite or folder (default: oncall).", metavar="SUITE")
@option("--output", "-o", default="harbor", metavar="DIR", help="Output directory. Must not contain an earlier export.")
@option(
    "--seed",
    help="Random seed from which each task's seed is derived.",
    metavar="N",
    type=click.IntRange(0, 10**15),
    default=1,
)
@option("--trials", help="Number of tasks per drill.", metavar="N", type=click.IntRange(1, 100), default=1)
@option(
    "--reward",
    help="The main reward: 1 or 0 (pass), the score from 0 to 1, or the reward from -1 to 1 that also ranks failures "
    "(training). pass-only omits the extra metrics, so that Harbor computes pass@k. The default is score for shifts "
    "and episodes, and otherwise pass.",
    metavar="pass|score|training|pass-only",
    type=click.Choice(["pass", "score", "training", "pass-only"]),
)
@option("--image", help="Drillyard container image (default: drillyard:VERSION).", metavar="IMAGE")
@option(
    "--agent-image", help="Container image for the agent. Must include curl (default: python:3.12).", metavar="IMAGE"
)
def render_harbor(
    drills: tuple[str, ...], suite: str | None, output: str, seed: int, trials: int, **options: Any
) -> int:
    """Export drills as tasks for the Harbor agent harness."""
    if drills and suite:
        raise click.UsageError("specify either drill names or --suite SUITE")
    import os
    import shlex
    from pathlib import Path

    from drillyard.cli import exit_codes
    from drillyard.drills import catalogue
    from drillyard.errors import Misuse
    from drillyard.integrations.harbor import tasks
    from drillyard.output import console

    command, _ = begin_command("render", False)
    folder, image = Path(output), options["image"] or tasks.IMAGE

    def write() -> int:
        names = drills or catalogue.names(suite or "oncall", console.print_stderr)
        rounds = range(seed, seed + trials)
        files = tasks.task_files(names, rounds, image, options["agent_image"] or tasks.AGENT_IMAGE, options["reward"])
        for place in (folder / "tasks", folder / "image"):
            if os.path.lexists(place):
                raise Misuse(f"{place} already exists", "remove it, or choose another --output")
        for path, text in files.items():
            _write_file(folder / "tasks" / path, text)
            if path.endswith(".sh"):
                (folder / "tasks" / path).chmod(0o755)
        for path, data in tasks.image_files().items():
            _write_file(folder / "image" / path, data)
        return sum(path.endswith("task.toml") for path in files)

    async def execute() -> int:
        count, place = write(), shlex.quote(str(folder))
        said = f"wrote {format_count(count, 'task')}; to run {'them' if count > 1 else 'it'}:"
        run = f"  HARBOR_TELEMETRY=0 harbor run -p {place}/tasks -a oracle"
        lines = said, f"  docker build -t {image} {place}/image", run
        return command.report_result(exit_codes.OK, lambda: console.print_line("\n".join(lines)))

    return run_with_recovery(command, execute)


def _write_file(path: Path, text: str | bytes) -> None:
    from drillyard.errors import Misuse

    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(text.encode() if isinstance(text, str) else text)
    except OSError as error:
        raise Misuse(f"{path} cannot be written: {error.strerror}", "choose another path") from error
