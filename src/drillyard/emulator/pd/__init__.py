"""The emulated PD server: networking, storage and the gRPC, HTTP and etcd APIs.

The scheduling logic and the replicated cluster state are in `drillyard.emulator.placement`.
"""
