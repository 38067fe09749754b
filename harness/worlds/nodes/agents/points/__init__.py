"""Holds one thread of an unmodified program at a point: a function, a file operation or a log line.

`__main__` answers requests, `tracer` follows the threads, and `functions` and `calls` give the points their names.
"""
