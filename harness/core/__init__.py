"""Runs a test. Start with `runner.py`.

The core knows only interfaces: `Database`, `Client`, `Fault`, `Inspector` and `World`. It imports no database, no world and
no settings.
"""
