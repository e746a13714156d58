"""The local runtime: members are processes of this machine."""
