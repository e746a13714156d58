"""The live dashboard that `drillyard web` serves."""
