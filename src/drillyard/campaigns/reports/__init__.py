"""A summary as text, JSON, CSV, JUnit XML and a page. Pure."""
