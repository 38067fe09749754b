"""Checks the isolation of transactions. Finds anomalies, and the isolation levels that they rule out.

Follows Adya, "Weak Consistency" (1999), and Kingsbury and Alvaro, "Elle" (VLDB 2020).

- `isolation.py` is the checker.
- `transaction.py` reads the history.
- `dependencies.py` infers the dependency graph, and `cycles.py` finds cycles in it.
- `arbitration.py` infers the order of writes, with the graph in `constraints.py`. `registers.py` applies this to registers.
- `durability.py` finds lost commits.
- `bank.py` and `write_skew.py` judge workloads whose transactions are not recorded step by step.
- `explanation.py` describes anomalies.
- `kernels.py` selects the transactions of large histories that the other files judge.
"""
