"""The two halves of a round: `load` lets clients work under faults, and `settle` examines the cluster afterwards."""
