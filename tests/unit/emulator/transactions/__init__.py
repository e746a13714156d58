"""A seeded transaction simulation that runs the store code against models of real clients on virtual time."""
