"""The variables in the commands, the environment and the templates of `sunder.yaml`, such as $ADDRESS and $PEERS."""

from collections.abc import Collection, Mapping, Sequence
from string import Template

from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.options import format_value
from sunder.harness.config.project.file import Command, Content, Value
from sunder.harness.core.spec.client import Node
from sunder.harness.core.spec.database import Database
from sunder.harness.worlds.nodes.program import FOLDER

OF_NODE = ("NODE", "NUMBER", "ADDRESS", "PORT")
OF_CLUSTER = ("DATA", "FILES", "FIRST", "PEERS", "OTHERS")


def list_options(content: Content, database: Database) -> dict[str, str]:
    """Returns a variable for each option of the file: its name in capitals."""
    return {name.upper(): format_value(getattr(database, name)) for name in content.options}


def list_variables(content: Content, database: Database, node: Node, nodes: Sequence[Node]) -> dict[str, str]:
    """Returns the values of all variables for one node."""

    def describe(each: Node) -> dict[str, str]:
        values = (each.name, database.test.nodes.index(each.name) + 1, each.address, each.port)
        return dict(zip(OF_NODE, map(str, values), strict=True)) | list_options(content, database)

    peers = {each.name: substitute(content.peer, describe(each)) for each in nodes}
    return describe(node) | {
        "DATA": database.data,
        "FILES": FOLDER,
        "FIRST": nodes[0].address,
        "PEERS": content.separator.join(peers.values()),
        "OTHERS": content.separator.join(peer for name, peer in peers.items() if name != node.name),
    }


def substitute(text: Value, variables: Mapping[str, str]) -> str:
    """Replaces $NAME and ${NAME}. As in compose files, $$ stands for $.

    >>> substitute("--id $((NUMBER + $NUMBER)) --home $$HOME", {"NUMBER": "2"})
    '--id $((NUMBER + 2)) --home $HOME'
    """
    return Template(format_value(text)).safe_substitute(variables)


def find_variables(command: Command, known: Collection[str]) -> set[str]:
    """Returns the variables that a command uses. Raises UsageError for others, which a shell would replace with nothing."""
    text = command if isinstance(command, str) else " ".join(map(str, command))
    for name in (found := Template(text).get_identifiers()):
        if name not in known:
            unknown = refuse_unknown("variable", f"${name}", [f"${each}" for each in known])
            raise UsageError(f"{unknown}; for a variable of the shell, write $${name}")
    for name in known:
        if any(f"${{{name}{sign}" in text.replace("$$", "") for sign in ":-/#%^,"):
            raise UsageError(
                f"the shell does not know ${name}, so it cannot change it: write ${{{name}}} alone"
            )
    return set(found)
