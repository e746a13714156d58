"""Compare the drills on real PD and TiKV servers with the same drills on virtual time."""
