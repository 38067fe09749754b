"""Operates the running nodes of a database: connects clients, finds the leader, and calls the hooks of its class."""
