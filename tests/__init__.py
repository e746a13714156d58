"""The tests. CONTRIBUTING.md explains the folders, the lanes and the fixtures."""
