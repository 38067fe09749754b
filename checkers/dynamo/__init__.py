"""Checks what only a Dynamo-style store guarantees: siblings, copies on the home replicas, and delivered hints."""
