"""An optimization for high rates: client processes perform whole operations, instead of single calls (pool.py)."""
