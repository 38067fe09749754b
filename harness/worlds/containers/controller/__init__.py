"""Runs the controller in a container, on machines that cannot reach containers, such as a Mac (docs/guides/macos.md).

Only the recording of a run moves into the engine. Commands, builds, checkers and reports stay on the user's machine.
`outside.py` starts the container and sends a request. `inside.py` answers it.
"""
