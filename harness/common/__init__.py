"""Helpers for the local machine: terminal output, exit codes, temporary folders, child processes."""
