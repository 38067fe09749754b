"""Finds the secrets of a test before it runs, so that they are masked in all that it records (common/masking.py)."""

import os
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

from sunder.harness.common import masking
from sunder.harness.common.errors import UsageError
from sunder.harness.common.options import Option
from sunder.harness.core.spec.database import list_options
from sunder.harness.core.spec.parts import Choices
from sunder.harness.core.spec.test import Test

VARIABLES = "secret_variables"
"""The key in a run's environment for the result of `list_secret_variables`."""


def add_options(system: str, known: Mapping[str, Option], chosen: Mapping[str, object]) -> None:
    """Masks the secrets among the options of a database from now on, including their defaults."""
    masking.add_public((system,))
    for name, option in known.items():
        masking.add_choices(option.form.choices)
        masking.spare(each for each in [chosen.get(name)] if each != option.default)
        if not option.by_file:
            for value in filter(None, (option.default, chosen.get(name))):
                masking.add([(name, str(value))] if option.is_secret(value) else ())
                masking.add_variables({name: value})


def add_secrets(test: Test) -> None:
    """Masks the secrets of the test's options, of its nodes and of this process from now on."""
    masking.add_variables(os.environ)
    add_options(test.database.name, list_options(type(test.database)), Choices.of(test.database).chosen)
    test.world.add_secrets(test)
    if masking.has_secrets():
        masking.add_public((test.name, test.workload.name, os.getcwd(), *test.all_nodes))


def list_secret_variables(test: Test) -> list[str]:
    """Returns the names of the user's variables that give the nodes a secret."""
    variables = test.world.list_variables(test.database)
    return [name for name, value in variables.items() if masking.has_secret(name, value)]


def require_variables(test: Test, names: Collection[str]) -> None:
    """Raises UsageError if the nodes still need one of these secret variables, and it has no value."""
    for name, value in test.world.list_variables(test.database).items():
        if name in names and (not value or masking.MASK in value):
            raise UsageError(
                f"the variable {name} is secret, so sunder has not saved its value: set it again, in your shell or in .env"
            )


def require_in_files(files: Iterable[Path]) -> None:
    """Raises UsageError if a file is a copy that an earlier release has masked, and still lacks its secret."""
    for file in files:
        text = masking.read_settings(file)
        if any(value == masking.MASK for _, value in masking.find_in_file(file, text)):
            line = text.count("\n", 0, text.find(masking.MASK)) + 1
            raise UsageError(
                f"{os.path.relpath(file)}, line {line}, has {masking.MASK} in the place of a secret: write its value there"
            )


def require_options(options: Mapping[str, object]) -> None:
    """Raises UsageError if an option has a mask in the place of its secret."""
    for name, value in options.items():
        if masking.MASK in str(value):
            raise UsageError(
                f"the option {name} is secret, so sunder has not saved its value: give it again with --option {name}=VALUE"
            )
