"""Route handlers for PD's HTTP API, with one module per topic."""
