"""PD and TiKV servers emulated in Python, and a deterministic simulation that tests them."""
