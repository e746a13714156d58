"""Infrastructure shared by the emulated PD and TiKV: listeners, storage, Raft transport, flags, logs and metrics."""
