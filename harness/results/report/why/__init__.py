"""Explains an anomaly, for `sunder explain` and for the report. Only an experiment may call something a cause.

explanation    the whole page, as data and as text
needs          what experiments have shown (reproduce/experiments.py runs them)
clues          where the anomaly first shows: a node, a moment, and a few facts
story          the events that lead there, in order of time
traffic        finds requests, replies and copies of a value in a capture
payloads       makes the bytes of an unknown protocol legible
section        draws the explanation
"""
