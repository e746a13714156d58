"""One package for each kind of trial. Other code reaches them only through the `contract`."""
