"""Runs a test in lockstep: plans the nodes, starts the supervisor with the controller, and takes what that has recorded."""

import os
import shutil
import sys
import sysconfig
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import msgspec

from sunder.harness.common import masking, scratch
from sunder.harness.common.dates import to_epoch_ns
from sunder.harness.common.errors import MachineProblem, NodeProblem, UsageError
from sunder.harness.config import plugins
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.private_folder import copy_masked
from sunder.harness.core.spec.parts import Releases
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.test import Test
from sunder.harness.judging import run_files
from sunder.harness.judging.live import DISK_FULL, Findings, LiveJudge
from sunder.harness.judging.result import Recorded
from sunder.harness.worlds.client_programs.client import ClientProgram, list_hellos, split_command
from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.containers.world import ContainerWorld
from sunder.harness.worlds.lockstep import doctor, fingerprint, messages, own_classes, roots, services, stalls
from sunder.harness.worlds.lockstep.blueprint import CLIENTS, Blueprint
from sunder.harness.worlds.lockstep.history_copy import HistoryCopy
from sunder.harness.worlds.lockstep.layers import Layers
from sunder.harness.worlds.lockstep.messages import Event, Job
from sunder.harness.worlds.nodes.program import SITE
from sunder.harness.worlds.nodes.programs import Programs
from sunder.harness.worlds.packed_test import Answer, pack, read_answer
from sunder.history import capture
from sunder.lockstep import (
    BEGIN_NS,
    CONTROLLER,
    CONTROLLER_ADDRESS,
    TRACE,
    Command,
    End,
    InspectionHook,
    Machine,
    Mount,
    Start,
    SupervisorDied,
    Watchlist,
    find_wrong_system,
    supervise,
)

PROGRAM = "sunder.harness.worlds.lockstep.boot"


def record(
    world: ContainerWorld,
    test: Test,
    folder: Path | None,
    progress: Callable[[Progress], None] | None,
    judge: LiveJudge | None = None,
    hook: InspectionHook | None = None,
) -> Recorded:
    """Does what `World.record` does. Raises UsageError if a program does something that lockstep cannot model."""

    copy = None if folder is None else HistoryCopy(folder / run_files.HISTORY)

    def save_history() -> bool:
        return copy is None or copy.update(exchange / "shared" / messages.RUN / run_files.HISTORY)

    def hear(event: Event) -> Findings | None:
        is_saved = save_history()
        if judge is not None and not is_saved:
            raise NodeProblem(DISK_FULL)
        match event:
            case str():
                assert judge is not None
                return judge.ask(event)
            case Progress() if progress is not None:
                progress(event if judge is None else msgspec.structs.replace(event, anomaly=judge.poll()))
            case _:
                pass
        return None

    with scratch.folder("lockstep") as exchange, Layers() as layers:
        try:
            answer, end, job = _ask(
                world, test, layers, exchange, hear, has_judge=judge is not None, hook=hook
            )
        except BaseException:
            save_history()
            if folder is not None:
                with suppress(OSError):  # the controller has copied the logs only if they had an alarm
                    logs = exchange / "shared" / messages.RUN / run_files.NODES
                    masking.copy_tree(logs, folder / run_files.NODES)
            raise
        is_saved = save_history()
        if folder is not None:
            own = run_files.HISTORY, run_files.NODES  # `Recorded` has these
            copy_masked(exchange / "shared" / messages.RUN, folder, without=own)
            shutil.copy(exchange / TRACE, folder)
    assert answer.recorded is not None
    environment = {
        **answer.recorded.environment,
        "scheduling": world.scheduling,
        "inputs": fingerprint.summarize(end)
        | fingerprint.hash_services({**job.blueprints, CLIENTS: job.client}),
        "input_names": fingerprint.summarize_names(end),
    }
    is_cut = answer.recorded.is_cut or not is_saved
    epoch_ns = to_epoch_ns(test.date)
    captured = capture.pack(
        end.capture, BEGIN_NS + answer.recorded.environment.get("began_ns", epoch_ns) - epoch_ns
    )
    return msgspec.structs.replace(
        answer.recorded,
        capture=captured,
        trace=end.trace,
        environment=environment,
        is_cut=is_cut,
        functions=end.functions,
    )


def _ask(
    world: ContainerWorld,
    test: Test,
    layers: Layers,
    exchange: Path,
    hear: Callable[[Event], object],
    *,
    has_judge: bool = False,
    hook: InspectionHook | None = None,
) -> tuple[Answer, End, Job]:
    if found := find_wrong_system():
        raise UsageError(f"{doctor.explain_system(found)}: {doctor.OTHER_WORLDS}")
    project, classes = world.read_project(test.database), [*own_classes.find(test)]
    folders = [Path.cwd(), *plugins.list_folders(), *(Path(file).parent for _, file, _ in classes)]
    job = Job(
        test=pack(test),
        project=project,
        classes=classes,
        blueprints=_plan_nodes(world, test, layers, project, folders),
        client=_plan_client(test, layers),
        variables=fingerprint.list_variables(),
        folder=os.getcwd(),
        paths=[each for each in map(os.path.abspath, sys.path) if os.path.exists(each)],
        hellos=list_hellos(),
        has_judge=has_judge,
    )
    (shared := exchange / "shared").mkdir()
    (shared / messages.JOB).write_bytes(msgspec.msgpack.encode(job))
    start = msgspec.structs.replace(
        _plan_controller(test, job, shared, folders), inspection=hook and hook.inspection
    )
    try:
        end = supervise(
            start,
            exchange,
            lambda line: msgspec.json.encode(hear(msgspec.json.decode(line, type=Event))),
            hook and hook.debugger,
        )
    except SupervisorDied as problem:
        raise MachineProblem(str(problem)) from None
    if end.obstacle:
        raise MachineProblem(doctor.explain_obstacle(end.obstacle))
    if end.refusal:
        raise UsageError(f"{end.refusal}, which lockstep cannot model: {doctor.OTHER_WORLDS}")
    if not (shared / messages.ANSWER).exists():
        raise MachineProblem(
            f"The controller in lockstep has exited with status {end.status}: see its output above."
        )
    return read_answer(shared / messages.ANSWER), end, job


def _plan_nodes(
    world: ContainerWorld, test: Test, layers: Layers, project: Project, folders: list[Path]
) -> dict[str, Blueprint]:
    database = test.database
    if project.services:
        return services.plan_project(layers, project)
    if database.image:
        return dict.fromkeys(test.nodes, services.plan_service(layers, {"image": database.image}, project))
    program = Programs(RunningCluster(test), world, database).build(
        test.nodes[0], dict.fromkeys(test.nodes, "127.0.0.1")
    )
    needs_site = SITE in program.environment.get("PYTHONPATH", "")
    return dict.fromkeys(
        test.nodes, roots.plan_on_machine(layers, database.packages, folders, needs_site=needs_site)
    )


def _plan_client(test: Test, layers: Layers) -> Blueprint | None:
    client = test.database.client
    if not (issubclass(client, ClientProgram) and client.image):
        return None
    return services.plan_service(
        layers, {"image": client.image, "entrypoint": split_command(client.command) or None}, Project()
    )


def _plan_controller(test: Test, job: Job, shared: Path, folders: list[Path]) -> Start:
    """The controller sees this machine, because hooks and drivers may read any file. It cannot change any."""
    own = import_module("sunder").__path__
    needed = [
        *job.paths,
        sys.prefix,
        sys.base_prefix,
        *own,
        *Releases.of(test.database).release_folders,
    ]
    with suppress(UsageError):  # the run reports it
        needed += [str(each.parent) for each in plugins.watch_nodes(test)[0]]
    mounts, links = roots.mount_with_tmp([*folders, *map(Path, needed)])
    mounts.append(Mount(messages.FOLDER, (str(shared),), writes_through=True))
    # The command says nothing about the project or the caller, so that all of them share one checkpoint.
    varying = [*folders, Path(sysconfig.get_path("scripts"))]
    paths = [each for each in job.paths if Path(each) not in varying or os.path.join(each, "sunder") in own]
    environment = {name: value for name, value in job.variables.items() if fingerprint.OF_START.match(name)}
    environment["PYTHONPATH"] = os.pathsep.join(paths)
    return Start(
        seed=test.seed,
        epoch_ns=to_epoch_ns(test.date),
        watchlist=None if test.reached is None else Watchlist(test.nodes, test.reached),
        stall_share=stalls.draw_stall_share(test.seed),
        preemption_share=stalls.choose_preemption_share(test),
        machine=Machine(
            name=CONTROLLER, address=CONTROLLER_ADDRESS, mounts=(*mounts,), links=links, go_mode="serial"
        ),
        command=Command(words=(sys.executable, "-P", "-m", PROGRAM), environment=environment),
        has_checkpoint=True,
    )
