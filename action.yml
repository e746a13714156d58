name: Drillyard
description: Start a healthy TiKV cluster for the rest of the job, and remove it when the job ends.
branding:
  icon: database
  color: blue

inputs:
  name:
    description: Cluster name. The default is unique, so that jobs can share a machine.
  pd:
    description: Number of PD members. The default is 3.
  tikv:
    description: Number of TiKV members. The default is 3.
  version:
    description: Run real servers of this version, such as v8.5.5. On the local runtime, this needs TiUP.
  runtime:
    description: Where the members run, local (the default) or compose.
  topology:
    description: TOML file that describes the members and their settings.
  profile:
    description: Timing profile, laptop or upstream.
  port:
    description: Client port of the first PD member. The default is 2379, or another port if that one is taken.
  pd-binary:
    description: Run this pd-server binary instead of the emulator.
  tikv-binary:
    description: Run this tikv-server binary instead of the emulator.
  pd-image:
    description: Container image for PD.
  tikv-image:
    description: Container image for TiKV.
  relays:
    description: Whether to put proxies in front of real servers, to allow network faults and slow disks.
    default: "false"
  timeout:
    description: How long to wait for the health checks to pass, such as 90s. The default is 60s.
  python:
    description: Python 3.11 to 3.14 for Drillyard's own environment. The default is one on PATH or in the tool cache.

outputs:
  name:
    description: The cluster's name, also exported as DRILLYARD_CLUSTER.
  pd-endpoints:
    description: The PD members as comma-separated host:port pairs, also exported as PD_ENDPOINTS.
  pd-url:
    description: The first PD member as http://host:port, also exported as PD_URL.
  evidence:
    description: The directory in which a failed start and `drillyard diagnose` save logs and reports.

# A JavaScript action, because a composite action cannot run a step at the end of the job.
runs:
  using: node24
  main: .github/action/start.js
  post: .github/action/stop.js
  post-if: always()
