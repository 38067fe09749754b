"""Runs tests in the pods of a Kubernetes cluster."""

PROVIDES = {
    "world": {"kubernetes": "world:Kubernetes"},
    "faults": {"kubernetes": "faults:FAULTS"},
    "command": {"role": "command:role"},
    "name": {"Kubernetes": "world:Kubernetes"},
}

EVENT = "kubernetes: "
"""The beginning of a log line that describes an event in the cluster."""
