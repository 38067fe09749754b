"""Where the nodes of a database come from. Only worlds read this."""

from collections.abc import Mapping
from typing import ClassVar

from sunder.harness.common.options import option


class Deployment:
    """Where the nodes come from. Set `image`, `compose`, `packages` or `start`, unless the world has running nodes."""

    image: ClassVar[str] = ""
    """The Docker image of a node. The image needs no shell and no tools."""
    compose: ClassVar[str] = ""
    """The path of a compose file, relative to the Python file with this class."""
    roles: ClassVar[Mapping[str, str]] = {}
    """The roles of the compose file's services, such as `{"db*": "node", "zookeeper": "support", "web": "other"}`.
    Nodes get clients and faults, supporting nodes only faults. sunder chooses the roles that are not named."""
    packages: ClassVar[tuple[str, ...]] = ()
    """Debian packages or Maven artifacts that contain the database. `command` then starts the nodes."""
    start: ClassVar[str] = ""
    """The command that starts the database on a host where it is installed, such as `systemctl start postgresql`."""
    stop: ClassVar[str] = ""
    """The command that stops the database on such a host."""
    tools: ClassVar[tuple[str, ...]] = ()
    """Debian packages with programs for the shell of the emulated machine. The nodes work without them."""
    data: ClassVar[str] = ""
    """The directory with the database's files. Disk faults need it. Without an image, sunder provides one."""
    data_mb: ClassVar[int] = 1024
    """The size of the directory `data`, which is kept in memory."""
    logs: ClassVar[tuple[str, ...]] = ()
    """Log files that sunder does not find itself, such as `("/srv/db/trace-*",)`. If `start` starts the database, the
    first one is read instead of its standard error or the journal, and must have no `*`."""
    collect: ClassVar[tuple[str, ...]] = ()
    """Files and folders to copy from each node into the run folder, such as `("/cover", "/data/core.*")`. sunder first
    stops the nodes with SIGTERM, unless they must continue. A relative path is one beside the node's `files`."""
    health_path: ClassVar[str] = ""
    """An HTTP path on this port that has the status 200 when a node is ready. By default, a client must connect."""
    metrics_path: ClassVar[str] = ""
    """An HTTP path on this port with metrics in Prometheus' text format. The run folder keeps samples of them."""
    nodes_min: ClassVar[int] = 1
    """The smallest number of nodes that form a cluster."""
    nodes_max: ClassVar[int | None] = None
    """The largest number of nodes that form a cluster. It is 1 for a server without replication."""
    start_order: ClassVar[str] = "together"
    """How the nodes start: `together`, `first-alone` (the others start when the first node accepts clients), or
    `one-by-one`. For a compose file, use `depends_on`."""
    isolated: bool = True
    """Whether the nodes can reach only each other. Otherwise they may find old data, so each run uses new keys."""
    software: Mapping[str, str] = {}
    """The versions of the tested software by name. By default, sunder asks the nodes."""
    release: str = option("folder with another release of the database; the nodes run its programs", "")
    upgrade_to: str = option("folder with the release to which the fault `rolling-upgrade` upgrades", "")
    arguments: str = option("more arguments for the database's program", "")
