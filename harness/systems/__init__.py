"""The systems under test.

Each module describes how to run one system, how to send it requests, and what it guarantees.
"""
