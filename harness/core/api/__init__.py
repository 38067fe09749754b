"""The workload `api` on the side of the harness: marked methods, their arguments, and the runs of a case."""
