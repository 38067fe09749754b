"""The worlds in which nodes run: the simulator, containers and hosts."""
