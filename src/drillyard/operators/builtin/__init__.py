"""The operators that ship with Drillyard, as baselines and examples."""
