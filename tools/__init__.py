"""Development tools: the documentation build, the tape recorder and the test lanes. They are not installed."""
