"""Questions to the members, turned into readings. What the answers mean is for the judge."""
