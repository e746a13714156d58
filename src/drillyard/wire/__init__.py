"""The wire protocol between members and clients: protobuf messages, method tables, key codecs and gRPC.

- `metapb`, `errorpb`, `kvrpcpb`, `tikvpb`, `coprocessor`, `pdpb`, `eraftpb`, `health`: the subset of the real
  cluster's messages that Drillyard uses.
- `drillpb`: Drillyard's own messages, which emulated members exchange and store on disk.
- `services`: one class per service that lists its methods, such as `services.PD.GetMembers`.
- `rpc`, `http2`: the gRPC client and server, and the HTTP/2 connections underneath.
- `keys`: the key encodings used by PD and by transactions.
- `controls`: the control endpoints of emulated members.
- `masking`: the real servers' wording for the emulator's log lines and errors.

The message classes are generated from `proto/` and registered in a private descriptor pool. After editing a .proto
file, run `.venv/bin/python -m drillyard.wire.generate` and commit the output. A test fails if the output is stale.

This package imports nothing from the rest of Drillyard.
"""
