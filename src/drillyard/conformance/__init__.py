"""Third-party programs, unmodified, on clusters of ours: what they did, and whether it worked."""
