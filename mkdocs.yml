site_name: Drillyard
site_description: A six-node TiKV cluster on one machine, started with one command, proven healthy from outside.
docs_dir: docs
site_dir: site
use_directory_urls: false   # so that the site can be read from a disk

theme:
  name: material
  font: false               # the reader's own fonts; none is fetched from elsewhere
  icon:
    logo: material/server-network
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.top
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: blue grey
      accent: teal
      toggle: { icon: material/weather-night, name: Dark }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: blue grey
      accent: teal
      toggle: { icon: material/weather-sunny, name: Light }

plugins:
  - search

hooks:
  - tools/site.py

markdown_extensions:
  - admonition
  - pymdownx.highlight: { use_pygments: true }
  - pymdownx.superfences
  - tables
  - toc: { permalink: true }

validation:
  nav:
    omitted_files: warn
    not_found: warn
    absolute_links: warn
  links:
    not_found: warn
    anchors: warn
    absolute_links: warn
    unrecognized_links: warn

not_in_nav: runbook/*

nav:
  - Getting started:
      - Quick start: index.md
      - Break a cluster in five ways: tutorial.md
  - Guides:
      - In pytest: pytest.md
      - Docker Compose: compose.md
      - Kubernetes: kubernetes.md
      - Attach a cluster: attach.md
      - Topology files: topology.md
      - Load: load.md
      - Faults: faults.md
      - Actions: actions.md
      - Drills: drills.md
      - Runbook: runbook.md
      - Agents and programs as operators: operators.md
      - Campaigns: campaigns.md
      - Inspect and Harbor: harnesses.md
      - Drills on virtual time: virtual.md
      - Drill files: drill-files.md
      - Prometheus and Grafana: monitoring.md
      - Measuring an outage: outage.md
      - The live page: web.md
      - Evidence: evidence.md
  - Concepts:
      - Concepts and glossary: concepts.md
      - Emulated members: emulated.md
  - Reference:
      - Commands: commands.md
      - Durations, sizes and limits: input.md
      - Environment variables: environment.md
      - Python API: api.md
      - JSON and exit codes: json.md
      - Causes: causes.md
      - PD compatibility: fidelity.md
      - TiKV's gRPC methods: tikv-methods.md
      - Client compatibility: conformance.md
  - Contributing:
      - Contributing: contributing.md
      - Architecture: architecture.md
      - Performance: performance.md
      - Dependencies: decisions/dependencies.md
      - Values are Structs: decisions/values.md
      - Changelog: changelog.md
