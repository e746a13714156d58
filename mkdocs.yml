site_name: Drillyard
site_description: Start a TiKV cluster with one command, inject faults, and grade whoever operates it.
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

not_in_nav: reference/runbook/*

nav:
  - Home: index.md
  - Getting started:
      - Installation: getting-started/installation.md
      - Your first cluster: getting-started/first-cluster.md
      - Test your application: getting-started/test-your-application.md
      - Write an agent: getting-started/write-an-agent.md
      - Practise being on call: getting-started/practise-on-call.md
      - Concepts and glossary: getting-started/concepts.md
  - How-to guides:
      - Give any tests a cluster: guides/run-any-tests.md
      - Connect a client: guides/connect-clients.md
      - Inject faults: guides/inject-faults.md
      - Use the dashboard: guides/dashboard.md
      - Evaluate an agent: guides/evaluate-an-agent.md
      - Run existing agents: guides/run-existing-agents.md
      - Compare agents: guides/compare-agents.md
      - Train an agent: guides/train-an-agent.md
      - Run generated episodes: guides/episodes.md
      - Train and test on overloads: guides/overload.md
      - Run on-call shifts: guides/shifts.md
      - Serve drills with OpenEnv: guides/openenv.md
      - Configure the topology: guides/topology.md
      - Run real servers: guides/real-servers.md
      - Run on Docker Compose: guides/docker-compose.md
      - Run on Kubernetes: guides/kubernetes.md
      - Run in GitHub Actions: guides/github-actions.md
      - Attach an existing cluster: guides/attach.md
      - Monitor a cluster: guides/monitoring.md
      - Troubleshooting: guides/troubleshooting.md
  - Reference:
      - Commands: reference/commands.md
      - JSON, exit codes and input: reference/command-line.md
      - Python API: reference/python-api.md
      - Python types: reference/python-types.md
      - Session API: reference/session-api.md
      - Actions: reference/actions.md
      - Faults: reference/faults.md
      - Findings: reference/findings.md
      - Causes: reference/causes.md
      - Drills and grading: reference/drills.md
      - Drill files: reference/drill-files.md
      - State keys: reference/state-keys.md
      - Runbook: reference/runbook.md
      - The emulator: reference/emulator.md
  - Results:
      - Measured results: internals/results.md
      - Drills on real servers: internals/real-servers.md
      - Diagnosis by drill: internals/diagnosis-accuracy.md
      - Client compatibility: internals/client-compatibility.md
      - PD compatibility: internals/pd-compatibility.md
      - TiKV gRPC methods: internals/tikv-methods.md
  - Internals:
      - Architecture: architecture.md
      - Health checks: internals/health-checks.md
      - Runtimes, faults and load: internals/runtimes.md
      - Virtual time: internals/virtual-time.md
      - Trials and grading: internals/trials.md
      - Campaigns: internals/campaigns.md
      - Emulator design: internals/emulator-design.md
      - Dependencies: internals/dependencies.md
      - Contributing: contributing.md
      - Changelog: changelog.md
