"""Reads a run once, for its explanation and its report: the operations of clients, and the faults."""
