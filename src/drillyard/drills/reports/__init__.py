"""The parts of the page of trials. Pure."""
