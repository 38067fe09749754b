"""Runs each client in a process of its own, so that high rates use all cores. `pool.py` explains how."""
