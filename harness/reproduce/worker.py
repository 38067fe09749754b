"""Starts a worker process of executor.py. This module is small, so that `startup.begin` comes before the large imports."""

from sunder.harness.common import startup

if __name__ == "__main__":
    startup.begin()
    from sunder.harness.reproduce.executor import serve

    serve()
