"""Judges any operations without a model: the database is its own specification (docs/guides/api-workload.md)."""
