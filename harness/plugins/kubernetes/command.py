"""`sunder role`: print the rights that tests in Kubernetes need."""

from pathlib import Path

import click
import yaml

from sunder.harness.cli.options import option
from sunder.harness.common import exits, screen
from sunder.harness.plugins.kubernetes.rights import manifests


@click.command()
@option("--namespace", "namespace of the database", "NAME", default="default")
@option("--account", "name of the service account that gets the role", "NAME", default="sunder")
@option("--manifest", "also add the rights to create the database from this manifest", "FILE")
def role(namespace: str, account: str, manifest: Path | None) -> int:
    """Print the rights that tests in Kubernetes need.

    The result is the smallest role with which tests work, and a service account that has it.

    This command changes nothing. Read the result, then apply it:

    \b
        sunder role --namespace shop
        sunder role --namespace shop | kubectl apply -f -
    """
    described = manifests(namespace, account, str(manifest or ""))
    screen.lines(yaml.safe_dump_all(described, sort_keys=False).rstrip())
    return exits.VALID
