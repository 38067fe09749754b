"""Checks registers: their order of operations, their session guarantees, and writes that are lost or come back."""
