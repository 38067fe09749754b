"""Injects the planned faults of a run. Start with `nemesis.py`."""
