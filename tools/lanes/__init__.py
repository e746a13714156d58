"""Runs the lanes of tests/lanes.toml. `./yard test`, `.ci/run` and `.ci/full` all go through it."""
