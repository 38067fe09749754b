"""The keys of a run: which ones clients use, and how sunder itself writes and reads them. Start with `keys.py`."""
