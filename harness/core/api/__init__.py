"""The workload `api` on the side of the harness: marked methods, and their arguments."""
