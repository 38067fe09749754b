"""Databases that sunder can run. Each file is an ordinary plugin, and has the name of its database."""
