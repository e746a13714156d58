"""Serves an operator's session over HTTP and MCP."""
