"""`sunder compare`: several databases under the same faults, on one page."""

PROVIDES = {"command": {"compare": "command:compare"}}
