"""Text and HTML reports of graded trials. This package does no I/O."""
