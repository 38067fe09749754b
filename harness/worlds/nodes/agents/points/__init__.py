"""Holds one thread of an unmodified program at a point: a function, a file operation or a log line.

`__main__` answers requests, and `tracer` follows the threads. The names of the points come from models/failpoints.
"""
