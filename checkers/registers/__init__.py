"""Checks registers: their order of operations and their session guarantees. Also finds which write replaced which."""
