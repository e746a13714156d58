"""Runtime that runs the emulated servers inside this process, in virtual time and on an in-memory network."""
