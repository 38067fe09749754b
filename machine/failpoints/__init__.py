"""Finds and names the failpoints of an unmodified program: its functions, file operations and log lines."""
