"""The operators that ship with Drillyard, as they handle an incident."""
