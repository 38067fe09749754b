"""Calls the user's `sunder.Client`, and checks what it returns and raises. Start with `driver.py`."""
