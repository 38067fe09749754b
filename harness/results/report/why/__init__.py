"""The section of a report that shows what the nodes did around an anomaly.

payloads    makes the bytes of an unknown protocol legible
sequence    chooses the events that may explain an anomaly
section     draws them
"""
