"""Checkers decide whether a recorded history is valid. They need only the history, so a saved run can be checked again.

- `registers/`, `transactions/` and `collections/` judge the answers that clients got, by the type of the data.
- `dynamo/` judges the replicas of a Dynamo-style store.
- `health/` judges the nodes and the run itself.
- `witness/` explains the anomalies that the other folders find.

The files beside these folders are shared. `verdict.py` defines a checker, `registry.py` lists all of them,
and `running.py` runs them.
"""
