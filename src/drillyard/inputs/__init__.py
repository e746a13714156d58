"""Reading what users give: files, documents, durations and sizes, within stated limits."""
