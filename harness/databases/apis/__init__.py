"""Clients for the workload `api` that work with every server of a common API (docs/guides/api-workload.md)."""
