"""The parts of `drillyard run`, which gives another program a cluster for as long as it runs."""
