"""Reads the histories of other tools, and writes histories for them (docs/guides/foreign.md).

A format only turns a file into events. `history/formats/` finds out what these mean.
"""

TOOLS = ("jepsen_edn", "jepsen_json", "jepsen_log", "porcupine_json", "sessions")

PROVIDES = {"formats": {tool: f"{tool}:FORMATS" for tool in TOOLS}, "command": {"export": "command:export"}}
