"""`sunder.Kubernetes`: each node is a pod."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from sunder.harness.core.database import Database
from sunder.harness.core.test import Test
from sunder.harness.worlds.nodes.world import RealWorld

if TYPE_CHECKING:
    from sunder.harness.worlds.nodes.provider import Provider


@dataclass(frozen=True, kw_only=True)
class Kubernetes(RealWorld):
    """Tests the database in the pods of a Kubernetes cluster (`sunder docs kubernetes`)."""

    name = "kubernetes"
    where = "in the pods"
    is_shared = True
    restarts_nodes = True

    pods: str | None = None
    """The label of the pods, such as `app=db`, or their StatefulSet."""
    context: str | None = None
    """The cluster, as `kubectl --context` names it."""
    namespace: str | None = None
    manifest: str | None = None
    """A file from which sunder creates the database. It removes the database after the run."""
    service: str | None = None
    """The Service to which clients connect. By default, they connect to the pods."""
    operator: str | None = None
    """A Deployment whose log the report shows too, as `NAMESPACE/NAME`."""
    helper_image: str | None = None
    """The image of the pods that inject faults."""

    def name_nodes(self, database: Database) -> tuple[str, ...]:
        from sunder.harness.worlds.kubernetes.cluster import names_of_pods
        from sunder.harness.worlds.kubernetes.objects import names_in_manifest

        if self.pods and self.manifest:
            return names_in_manifest(self.manifest, self.pods)
        if self.pods and self.context:
            return names_of_pods(self.context, self.namespace or "", self.pods)
        return super().name_nodes(database)

    def finds_running_nodes(self, database: Database) -> bool:
        return True

    def uses_images(self, database: Database) -> bool:
        return True

    @property
    def has_service(self) -> bool:
        return bool(self.service)

    def missing(self, database: Database) -> Iterator[str]:
        if self.pods is None:
            yield "--world kubernetes needs the label of the pods: add --kubernetes app=NAME"
        if not self.context:
            yield (
                "--kubernetes needs the name of the cluster, so that no fault hits another cluster by mistake: add --context NAME "
                "(`kubectl config get-contexts` lists the names)"
            )

    def provide(self, test: Test, folder: Path) -> Provider:
        from sunder.harness.worlds.kubernetes.cluster import open_cluster
        from sunder.harness.worlds.kubernetes.provider import Pods

        assert self.context is not None, self
        return Pods(
            test.nodes,
            folder,
            open_cluster(self.context, self.namespace or ""),
            self.helper_image or "",
            test.families,
            service=self.service or "",
            operator=self.operator or "",
            manifest=self.manifest or "",
        )
