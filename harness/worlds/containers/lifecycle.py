"""Reads from a compose file how a service stops and starts, so that faults obey it in every world."""

import re

from msgspec.structs import replace

from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.nodes.program import Program

UNITS = {"h": 3600, "m": 60, "s": 1, "ms": 1e-3, "us": 1e-6, "µs": 1e-6, "ns": 1e-9}


def adapt_program(program: Program, project: Project, name: str) -> Program:
    """Adds the grace period and the dependencies of a service. A restart may take as long as its health check allows."""
    service = project.services.get(name, {})
    health = service.get("healthcheck", {})
    retrying_s = read_seconds(health.get("interval", "30s")) * health.get("retries", 3) if health else 0
    allowed_s = min(read_seconds(health.get("start_period", "")) + retrying_s, program.start_seconds)
    grace, awaited = service.get("stop_grace_period"), service.get("depends_on", {})
    return replace(
        program,
        stop_seconds=program.stop_seconds if grace is None else read_seconds(grace),
        restart_seconds=max(program.restart_seconds, allowed_s),
        needs=_list_needs(project, name),
        optional=tuple(other for other, how in awaited.items() if not how.get("required", True)),
        restarts_with=tuple(other for other, how in awaited.items() if how.get("restart")),
    )


def _list_needs(project: Project, name: str) -> dict[str, bool]:
    """Returns `Program.needs`. A job does not run again, but what it has waited for must be ready again."""
    needs: dict[str, bool] = {}
    names = [name] if name in project.services else []
    for each in names:
        for other, how in project.services[each].get("depends_on", {}).items():
            names.extend({other} - {*names})
            if how["condition"] != "service_completed_successfully":
                needs[other] = needs.get(other, False) or how["condition"] == "service_healthy"
    return needs


def read_seconds(duration: str) -> float:
    """
    >>> read_seconds("1m30s"), read_seconds("500ms")
    (90.0, 0.5)
    """
    return sum(float(number) * UNITS[unit] for number, unit in re.findall(r"([\d.]+)([^\d.]+)", duration))


def read_health_check(test: list[str]) -> tuple[str, ...]:
    """Returns the command for the `test` of a health check. It is empty if there is none."""
    return ("/bin/sh", "-c", *test[1:]) if test[:1] == ["CMD-SHELL"] else (*test[1:],)
