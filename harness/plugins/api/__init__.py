"""The workload `api`, which needs no model, and `sunder diff` (docs/guides/api-workload.md).

Read `workload.py` first. `drawing.py` chooses cases, `caller.py` makes their calls, and `serial_runs.py` repeats them one
after another. `checker.py` compares both, `effects.py` judges single writes, and `accepted.py` reads what the user allows.
"""

PROVIDES = {
    "workload": {"api": "workload:api"},
    "checker": {"api": "checker:Api"},
    "command": {"diff": "command:diff"},
    "name": {"botocore_operations": "botocore:botocore_operations"},
}
