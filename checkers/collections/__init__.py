"""Checks sets, carts, counters, queues, logs and generated ids."""
