"""Operating system utilities: clocks, processes, lock files, ports and small loopback servers."""
