"""Becomes `lib/sunder/__init__.py` on each node. Without it, Python would prefer the installed sunder to that copy."""
