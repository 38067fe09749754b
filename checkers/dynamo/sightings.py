"""Reads from a history what single replicas have shown of each key, and when."""

from sunder.history.generator import SECOND

SETTLE_NS = SECOND
"""The time that an undisturbed node may need to show a write that it has received, or to sync one that it shows."""
