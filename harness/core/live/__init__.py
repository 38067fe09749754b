"""Judges a run while it lasts, and stops it at its first failure."""
