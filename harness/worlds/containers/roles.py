"""Decides which services of a compose project are the nodes of the database.

A compose file does not say this. So services with similar names form groups, well-known names show what a group does,
and the clients' port shows which group serves them. If these signs are not clear, the user must name the roles.
"""

import json
import re
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase

from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.worlds.containers.compose import Project, Service

NODE, SUPPORT, OTHER = "node", "support", "other"

ROLES = {NODE: "clients and faults", SUPPORT: "only faults", OTHER: "no faults"}
"""The roles, each with what its services get."""

PEERS = re.compile(
    r"[a-z]|primary|secondary|master|slave|leader|follower|replica|standby|one|two|three|four|five"
)
"""Matches the words that only tell the members of a group apart."""

JOBS = re.compile(
    r"init(iali[sz]er?)?|setup|bootstrap|create|creator|migrat\w+|client|cli|workload|bench\w*|test(er|s)?|loadgen"
)
"""Matches a word in the name of a service that prepares the database, or that uses it."""

TOOLS = re.compile(
    r"prometheus|pushgateway|alertmanager|grafana|loki|promtail|tempo|jaeger|zipkin|otel|opentelemetry|cadvisor|exporter"
    r"|kibana|adminer|pgadmin|phpmyadmin|redisinsight|kafdrop|akhq|ui|dashboard|console"
)
"""Matches a word in the name or the image of a service that only watches the database."""

PROXIES = re.compile(r"\w*proxy\w*|nginx|envoy|traefik|caddy|pgbouncer|pgpool|maxscale|router|lb|balancer")

BACKENDS = re.compile(r"zookeeper|zk|keeper|etcd|consul|pd|sentinel|controller|coordinator|arbiter|minio")
"""Matches a word in the name or the image of a service that databases usually depend on."""


def choose_roles(project: Project, port: int, named: Sequence[str] = ()) -> dict[str, str]:
    """Returns the role of each service. Raises UsageError if the roles are not clear, or if faults cannot reach a node.

    `port` is the clients' port. `named` has the user's choices, such as `db*=node`.
    """
    services, roles = project.services, _read_roles(project, named)
    awaited = {
        name
        for each in services.values()
        for name, how in each.get("depends_on", {}).items()
        if how["condition"] == "service_completed_successfully"
    }
    groups: dict[str, list[str]] = {}
    for name, service in services.items():
        if name in roles:
            continue
        if name in awaited or _has_word(JOBS, name) or _has_word(TOOLS, name, _image(service)):
            roles[name] = OTHER
        else:
            groups.setdefault(_stem(name) or _image(service), []).append(name)

    is_named = NODE in roles.values()
    serving = [] if is_named else _find_serving_groups(services, [*groups.values()], port)
    unclear: list[str] = []
    for group in groups.values():
        words = (group[0], _image(services[group[0]]))
        if group in serving:
            role = NODE
        elif len(group) > 1 or _has_word(BACKENDS, *words) or _has_word(PROXIES, *words):
            role = SUPPORT
        else:
            role = OTHER
            unclear += group
        roles |= dict.fromkeys(group, role)
    if NODE not in roles.values():
        candidates = _list_candidates(services, [*groups.values()] or [[name] for name in services], port)
        question = f"which of the services {', '.join(services)} are the nodes that clients use"
        raise _ask(question, [dict.fromkeys(each, NODE) for each in candidates])
    if unclear and not is_named:
        # Once the user names a node, sunder guesses no other. So this answer must name them all.
        as_nodes = dict.fromkeys([*serving[0], *unclear], NODE)
        answers = [dict.fromkeys(unclear, OTHER), dict.fromkeys(unclear, SUPPORT), as_nodes]
        is_alike = {_image(services[name]) for name in unclear} <= {
            _image(services[name]) for name in serving[0]
        }
        raise _ask(
            f"whether faults should hit {' and '.join(unclear)}", answers[::-1] if is_alike else answers
        )
    roles = {name: roles[name] for name in services}
    find_network(project, roles)
    return roles


def _ask(question: str, answers: Sequence[Mapping[str, str]]) -> UsageError:
    """`answers` are the roles that the user may mean, the most likely first."""
    flags = (f"--set roles={','.join(f'{name}={role}' for name, role in each.items())}" for each in answers)
    return UsageError(
        f"sunder cannot tell {question}: name the roles, for example with {' or '.join(flags)} "
        f"({'; '.join(f'{name}: {gets}' for name, gets in ROLES.items())})"
    )


def _list_candidates(services: Mapping[str, Service], groups: list[list[str]], port: int) -> list[list[str]]:
    """Returns the sets of services that may be the nodes, the most likely first. A proxy only stands in front of them."""

    def is_like(known: re.Pattern[str], group: list[str]) -> bool:
        return _has_word(known, group[0], _image(services[group[0]]))

    servers = [group for group in groups if not is_like(PROXIES, group)] or groups
    # Names such as `east` and `west` form no group, but the clients' port or a common image shows that they are peers.
    peers: dict[str, list[str]] = {}
    for group in servers:
        first = services[group[0]]
        if _opens_port(services, group, port):
            sign = "the port"
        else:
            sign = group[0] if is_like(BACKENDS, group) else json.dumps([_image(first), first.get("build")])
        peers.setdefault(sign, []).extend(group)
    found = sorted(
        peers.values(),
        key=lambda each: (not _opens_port(services, each, port), is_like(BACKENDS, each), -len(each)),
    )
    likely = [each for each in found if not is_like(BACKENDS, each)]
    return [*found, [name for each in likely for name in each]] if len(likely) > 1 else found


def _read_roles(project: Project, named: Sequence[str]) -> dict[str, str]:
    """Returns the roles that the user has named. A later choice replaces an earlier one."""
    roles: dict[str, str] = {}
    for choice in named:
        pattern, _, role = choice.partition("=")
        if role not in ROLES:
            raise UsageError(
                f"{choice!r} names no role: write {pattern}=ROLE, with one of {', '.join(ROLES)}"
            )
        found = [
            name
            for name in project.services
            if fnmatchcase(name, pattern) or re.fullmatch(rf"{re.escape(pattern)}-\d+", name)
        ]
        if not found:
            raise refuse_unknown("service", pattern, project.services)
        roles |= dict.fromkeys(found, role)
    return roles


def _find_serving_groups(
    services: Mapping[str, Service], groups: list[list[str]], port: int
) -> list[list[str]]:
    """Returns the group that clients connect to, or none if it is not clear."""
    if len(groups) == 1 or not port:
        return groups if len(groups) == 1 else []
    found = [group for group in groups if _opens_port(services, group, port)]
    # Clients could use a proxy or the nodes behind it, and only the user knows which of them is meant.
    is_clear = len(found) == 1 and not _has_word(PROXIES, found[0][0], _image(services[found[0][0]]))
    return found if is_clear else []


def _opens_port(services: Mapping[str, Service], group: Sequence[str], port: int) -> bool:
    """Whether a service of the group publishes or exposes the port, or uses it in its health check."""
    signs = [
        (
            [each["target"] for each in service.get("ports", ())],
            service.get("expose"),
            service.get("healthcheck"),
        )
        for service in (services[name] for name in group)
    ]
    return bool(port and re.search(rf"(?<![\d.]){port}(?![\d.])", json.dumps(signs)))


def _words(name: str) -> list[str]:
    return re.findall(r"[a-z]+", name.lower())


def _stem(name: str) -> str:
    """Returns what the names in one group have in common.

    >>> _stem("redis-replica-2"), _stem("tikv0"), _stem("n1")
    ('redis', 'tikv', '')
    """
    return "-".join(word for word in _words(name) if not PEERS.fullmatch(word))


def _image(service: Service) -> str:
    """Returns the name of a service's image without its registry and its tag, or the name of its Dockerfile."""
    name = service.get("image") or service.get("build", {}).get("dockerfile", "")
    return re.split("[:@]", name.rpartition("/")[2])[0]


def _has_word(known: re.Pattern[str], *names: str) -> bool:
    return any(known.fullmatch(word) for name in names for word in _words(name))


def find_network(project: Project, roles: Mapping[str, str]) -> str:
    """Returns a network that connects all services that get faults. Raises UsageError if there is none."""
    hit = {name: project.services[name] for name, role in roles.items() if role != OTHER}
    shared = [*project.networks]
    for name in sorted(hit, key=lambda name: roles[name] != NODE):
        if mode := hit[name].get("network_mode"):
            raise UsageError(
                f"{name} has `network_mode: {mode}`, but faults need a network that only this service uses: remove this "
                f"line, or add --set roles={name}={OTHER}"
            )
        if not (shared := [each for each in shared if each in hit[name]["networks"]]):
            raise UsageError(
                f"{name} shares no network with all other nodes, so sunder cannot test their links: connect them to one "
                f"network, or add --set roles={name}={OTHER}"
            )
    return shared[0]


def describe_roles(roles: Mapping[str, str]) -> str:
    """Lists the services of each role.

    >>> describe_roles({"init": "other", "db1": "node", "db2": "node"})
    'node (clients and faults): db1, db2; other (no faults): init'
    """
    names = {role: [name for name in roles if roles[name] == role] for role in ROLES}
    return "; ".join(f"{role} ({ROLES[role]}): {', '.join(each)}" for role, each in names.items() if each)
