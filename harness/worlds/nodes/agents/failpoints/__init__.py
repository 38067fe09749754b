"""Holds one thread of an unmodified program at a failpoint: a function, a file operation or a log line.

`__main__` answers requests, and `tracer` follows the threads. The names of the failpoints come from machine/failpoints.
"""
