"""Programs that run on the nodes. They need only Python's standard library, the C library and a part of `machine`."""
