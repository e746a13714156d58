"""The runbook: its generated parts, and the code that runs its commands."""
