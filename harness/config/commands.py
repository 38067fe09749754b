"""The commands of `sunder` by name. A plugin can add more."""

import click

from sunder.registry import Registry

_PLACES = {
    "init": "init:init",
    "try": "smoke_test:try_",
    "run": "run:run",
    "check": "check:check",
    "explain": "explain:explain",
    "debug": "debug:debug",
    "replay": "replay:replay",
    "shrink": "shrink:shrink",
    "first-difference": "first_difference:first_difference",
    "exec": "exec:exec_",
    "fixed": "fixed:fixed",
    "report": "report:report",
    "capsule": "capsule:capsule",
    "campaign": "campaign:campaign",
    "bugs": "bugs:bugs",
    "new": "new:new",
    "docs": "docs:docs",
    "doctor": "doctor:doctor",
    "image": "doctor:image",
    "prune": "prune:prune",
    "reap": "prune:reap",
}

COMMANDS = Registry[click.Command](
    "command", {name: f"sunder.harness.cli.commands.{place}" for name, place in _PLACES.items()}
)
