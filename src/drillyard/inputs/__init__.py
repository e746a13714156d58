"""Parse and validate user input: files, TOML and JSON documents, durations and sizes."""
