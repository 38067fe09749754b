"""Checks the run and the nodes of every database: faults that took effect, crashes, alarms, outages and recovery."""
