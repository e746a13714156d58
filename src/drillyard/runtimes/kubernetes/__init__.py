"""Runtime that runs members as StatefulSet pods in a dedicated Kubernetes namespace."""
