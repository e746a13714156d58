"""HTML building blocks and secret redaction for reports and the dashboard. This package does no I/O."""
