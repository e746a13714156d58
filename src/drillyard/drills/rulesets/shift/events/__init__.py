"""The kinds of event in a shift. `parts` has what they are made of."""
