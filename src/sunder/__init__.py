"""Test distributed databases under faults: run a test, judge a history, read the verdict.

    import sunder
    from sunder.databases import Dynamo
    from sunder.nemeses import KILL, PARTITION
    from sunder.workloads import REGISTER

    test = sunder.Test(database=Dynamo(w=3), world=sunder.Simulator(nodes=5), workload=REGISTER, faults=[KILL, PARTITION])
    result = sunder.run(test)
    print(result.verdict)                       # valid, invalid, unknown or harness-error
    result = sunder.check("history.edn")        # a saved history, a list of operations, or a data frame
    for anomaly in result.anomalies:
        print(anomaly.message)

Wrong arguments raise `sunder.UsageError`, whose message says what to do.
"""

from __future__ import annotations  # `inspect.signature` would evaluate names that are imported only later

import os
from collections.abc import Iterable, Mapping, Sequence
from importlib import import_module
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sunder.checkers.graphs import dependency_graph as dependency_graph
    from sunder.checkers.graphs import real_time_graph as real_time_graph
    from sunder.checkers.graphs import session_graph as session_graph
    from sunder.checkers.graphs import version_graph as version_graph
    from sunder.checkers.guarantees import ExpectedExit as ExpectedExit
    from sunder.checkers.kinds import Category as Category
    from sunder.checkers.kinds import Kind as Kind
    from sunder.checkers.models import Model as Model
    from sunder.checkers.registry import CHECKERS as CHECKERS
    from sunder.checkers.scope import Scope as Scope
    from sunder.checkers.verdict import Anomaly as Anomaly
    from sunder.checkers.verdict import Checker as Checker
    from sunder.checkers.verdict import Valid as Valid
    from sunder.checkers.verdict import Verdict as Verdict
    from sunder.checkers.verdict import conclude as conclude
    from sunder.harness.common.errors import UsageError as UsageError
    from sunder.harness.common.options import option as option
    from sunder.harness.config.fault_schedule import FaultScript as FaultScript
    from sunder.harness.core.client.own_load import Now as Now
    from sunder.harness.core.nemesis.administrator import Maintenance as Maintenance
    from sunder.harness.core.participant import Participant as Participant
    from sunder.harness.core.spec.client import Client as Client
    from sunder.harness.core.spec.client import Node as Node
    from sunder.harness.core.spec.cluster import Cluster as Cluster
    from sunder.harness.core.spec.database import Database as Database
    from sunder.harness.core.spec.fault import Fault as Fault
    from sunder.harness.core.spec.guarantees import Checks as Checks
    from sunder.harness.core.spec.inspector import Inspector as Inspector
    from sunder.harness.core.spec.maintenance import maintenance as maintenance
    from sunder.harness.core.spec.parts import Backups as Backups
    from sunder.harness.core.spec.parts import Deployment as Deployment
    from sunder.harness.core.spec.parts import Diagnostics as Diagnostics
    from sunder.harness.core.spec.parts import Membership as Membership
    from sunder.harness.core.spec.parts import Part as Part
    from sunder.harness.core.spec.parts import Releases as Releases
    from sunder.harness.core.spec.parts import Replication as Replication
    from sunder.harness.core.spec.parts import Timing as Timing
    from sunder.harness.core.spec.parts import Tolerance as Tolerance
    from sunder.harness.core.spec.properties import always as always
    from sunder.harness.core.spec.properties import sometimes as sometimes
    from sunder.harness.core.spec.test import Test as Test
    from sunder.harness.core.spec.world import World as World
    from sunder.harness.judging.result import Result as Result
    from sunder.harness.plugins.api.botocore import botocore_operations as botocore_operations
    from sunder.harness.plugins.kubernetes.world import Kubernetes as Kubernetes
    from sunder.harness.worlds.client_programs.client import ClientProgram as ClientProgram
    from sunder.harness.worlds.containers.world import Docker as Docker
    from sunder.harness.worlds.hosts.world import Ssh as Ssh
    from sunder.harness.worlds.lockstep.world import Lockstep as Lockstep
    from sunder.harness.worlds.nodes.world import RealWorld as RealWorld
    from sunder.harness.worlds.simulator.world import Simulated as Simulated
    from sunder.harness.worlds.simulator.world import Simulator as Simulator
    from sunder.history.formats.events import Format as Format
    from sunder.history.generator import Generator as Generator
    from sunder.history.history import History as History
    from sunder.history.op import Op as Op
    from sunder.nemeses.schedule import Schedule
    from sunder.workloads.canaries import CanaryOperations as CanaryOperations
    from sunder.workloads.connection import Compacted as Compacted
    from sunder.workloads.connection import Definite as Definite
    from sunder.workloads.connection import Indefinite as Indefinite
    from sunder.workloads.connection import Position as Position
    from sunder.workloads.connection import Siblings as Siblings
    from sunder.workloads.marks import KEY as KEY
    from sunder.workloads.marks import NAMESPACE as NAMESPACE
    from sunder.workloads.marks import VALUE as VALUE
    from sunder.workloads.marks import earlier as earlier
    from sunder.workloads.marks import keys as keys
    from sunder.workloads.marks import operation as operation
    from sunder.workloads.workload import Declaration as Declaration
    from sunder.workloads.workload import Workload as Workload

# In a checkout, `store` and the other parts are top-level folders. The links to them in this folder serve type checkers,
# and a zip archive may have lost them. Import the parts from their real paths, which git and debuggers use too.
if os.path.islink(_store := os.path.join(__path__[0], "store")) or not os.path.isdir(_store):
    __path__.insert(0, os.path.dirname(os.path.dirname(__path__[0])))

# For a planted bug or the store of another commit, some parts are imported from a copy (harness/planted_bugs/apply.py).
if "SUNDER_VARIANT" in os.environ:
    __path__.insert(0, os.environ["SUNDER_VARIANT"])

PUBLIC = {
    "checkers.graphs": ("dependency_graph", "real_time_graph", "session_graph", "version_graph"),
    "checkers.guarantees": ("ExpectedExit",),
    "checkers.kinds": ("Category", "Kind"),
    "checkers.models": ("Model",),
    "checkers.registry": ("CHECKERS",),
    "checkers.scope": ("Scope",),
    "checkers.verdict": ("Anomaly", "Checker", "Valid", "Verdict", "conclude"),
    "harness.common.errors": ("UsageError",),
    "harness.common.options": ("option",),
    "harness.config.fault_schedule": ("FaultScript",),
    "harness.core.spec.client": ("Client", "Node"),
    "harness.core.nemesis.administrator": ("Maintenance",),
    "harness.core.spec.cluster": ("Cluster",),
    "harness.core.client.own_load": ("Now",),
    "harness.core.spec.database": ("Database",),
    "harness.core.spec.fault": ("Fault",),
    "harness.core.spec.guarantees": ("Checks",),
    "harness.core.spec.inspector": ("Inspector",),
    "harness.core.spec.maintenance": ("maintenance",),
    "harness.core.spec.parts": (
        "Backups",
        "Deployment",
        "Diagnostics",
        "Membership",
        "Part",
        "Releases",
        "Replication",
        "Timing",
        "Tolerance",
    ),
    "harness.core.participant": ("Participant",),
    "harness.core.spec.properties": ("always", "sometimes"),
    "harness.core.spec.test": ("Test",),
    "harness.core.spec.world": ("World",),
    "harness.judging.result": ("Result",),
    "harness.worlds.client_programs.client": ("ClientProgram",),
    "harness.worlds.containers.world": ("Docker",),
    "harness.worlds.hosts.world": ("Ssh",),
    "harness.worlds.lockstep.world": ("Lockstep",),
    "harness.worlds.nodes.world": ("RealWorld",),
    "harness.worlds.simulator.world": ("Simulated", "Simulator"),
    "history.formats.events": ("Format",),
    "history.generator": ("Generator",),
    "history.history": ("History",),
    "history.op": ("Op",),
    "workloads.connection": ("Compacted", "Definite", "Indefinite", "Position", "Siblings"),
    "workloads.marks": ("KEY", "NAMESPACE", "VALUE", "earlier", "keys", "operation"),
    "workloads.canaries": ("CanaryOperations",),
    "workloads.workload": ("Declaration", "Workload"),
}
"""The modules that define the public names. The shipped plugins provide a few more.

docs/reference/api.md says what stays stable.
"""


def run(
    test: Test | None = None, /, *, runs: str | Path | None = None, again: bool = False, **options: Any
) -> Result:
    """Runs a test and judges it.

    With `runs`, writes the same run folder and report as `sunder run` into this directory, and `Result.folder` names it.
    Otherwise, writes no files. With `again`, repeats a failed run in a second process to check that its seed gives the same
    history, as the command does in a deterministic world. That process knows your own classes only from plugin files.

    Instead of a `sunder.Test`, you can pass the options of `sunder run`, with underscores instead of hyphens: `time="10s"`,
    `nemesis="partition,kill"`, `world="docker"`, `options={"n": 5}`. There, your own classes may stand for their names,
    as in `client=MyClient`.
    """
    return _load_api().run(test, options, runs=runs, again=again)


def replay(
    source: str | Path | Result | Schedule | Mapping[str, Any],
    *,
    times: int = 1,
    runs: str | Path | None = None,
    **options: Any,
) -> Result:
    """Repeats a run as `sunder replay` does. `Result.reproduced` says whether one of `times` attempts showed its failure.

    `source` is the result or the folder of a run, a file that `sunder capsule` wrote, or a schedule (`Result.schedule`, a
    file, or its JSON as a dict). `options` override the options of the run, such as `world="docker"`. With `runs`, each
    attempt gets a run folder in this directory.
    """
    return _load_api().replay(source, options, times=times, runs=runs)


def check(
    history: str | Path | History | Iterable[Op | Mapping[str, Any]] | Any,
    *,
    model: str | Model = "",
    isolation: str = "",
    initial: Any = ...,
    nil_reads: str = "",
    operations: Mapping[str, str] = {},
    value_field: str = "",
    checkers: Sequence[str] = (),
) -> Result:
    """Judges a history.

    `history` is the folder of a run, a file in any known format, a list of events, or a data frame of pandas or polars. A
    list must be in order of time. Each item is a mapping with `process`, `type` (invoke, ok, fail or info), `f` and `value`.

    `model` is the kind of object that the clients used, such as `register` or `set`, or your own `sunder.Model`. By
    default, it is guessed from the operations. `isolation` is the isolation level that transactions must have, such as
    `snapshot-isolation`, or the consistency level of sets, counters, banks and ids, such as `linearizable`. `initial` is the
    value that every register held before the test. By default, registers begin empty, or with what clients read first.
    `nil_reads` says what a read of None means: `empty` or `failed`. `operations` says what the names of operations
    mean, such as `{"read-all": "read", "init": "ignore"}`. `value_field` names the field that has the value, if values are maps.
    `checkers` names the checkers to run instead of the default ones.
    """
    return _load_api().check(
        history, model, isolation, initial, nil_reads, operations, checkers, value_field=value_field
    )


def _load_api() -> Any:
    return import_module("sunder.api")


def _list_plugin_names() -> Mapping[str, Any]:
    return import_module("sunder.registry").Registry("name")


def __getattr__(name: str) -> Any:
    # Names are loaded when first used, so that `import sunder` takes milliseconds.
    for module, names in PUBLIC.items():
        if name in names:
            return getattr(import_module(f"sunder.{module}"), name)
    if name in ("databases", "nemeses", "workloads"):
        return import_module(f"sunder.{name}")
    if name == "__all__":
        return sorted(chain(("run", "replay", "check"), *PUBLIC.values(), _list_plugin_names()))
    if name[0] != "_" and name in (of_plugins := _list_plugin_names()):
        return of_plugins[name]
    raise AttributeError(f"module 'sunder' has no attribute {name!r}")
