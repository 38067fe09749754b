"""A shortcut for high rates: client processes perform whole operations, and not one call at a time (pool.py)."""
