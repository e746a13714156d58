"""The `drillyard` command-line interface, built with Click on top of the Python API."""
