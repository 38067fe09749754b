"""Checks the invariants of the store (store/invariants.py) in the simulator, which sees all nodes at once."""
