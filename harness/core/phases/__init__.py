"""The phases of a run, in the order in which `runner.py` calls them."""
