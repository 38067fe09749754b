"""Runs clients in other processes, so that high rates use all cores. `pool.py` explains how."""
