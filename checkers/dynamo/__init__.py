"""Checks what only a Dynamo-style store guarantees: siblings, copies on the primary replicas, and delivered hints."""
