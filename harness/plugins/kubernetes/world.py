"""`sunder.Kubernetes`: each node is a pod."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from sunder.harness.common.options import option
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.test import Test
from sunder.harness.worlds.nodes.world import RealWorld

if TYPE_CHECKING:
    from sunder.harness.worlds.nodes.provider import Provider


@dataclass(frozen=True, kw_only=True)
class Kubernetes(RealWorld):
    """Tests the database in the pods of a Kubernetes cluster (`sunder docs kubernetes`).

    Its fields are the options of `sunder run` with the same names. `pods` is `--kubernetes`.
    """

    name = "kubernetes"
    where = "in the pods"
    orchestrator = "Kubernetes"
    is_shared = True
    restarts_nodes = True

    pods: str = option(
        "test the database in the pods with this label, or of this StatefulSet",
        "",
        metavar="PODS",
        name="kubernetes",
    )
    manifest: str = option(
        "create the database from this manifest, and remove it after the run", "", metavar="FILE"
    )
    context: str = option("the cluster, as `kubectl --context` names it", "")
    namespace: str = option("namespace of the pods, if the context does not set it", "")
    service: str = option(
        "clients connect to this Service, from the machines of the pods", "", has_flag=False
    )
    operator: str = option(
        "the report also shows the log of this Deployment, such as the database's operator",
        "",
        metavar="NAMESPACE/NAME",
        has_flag=False,
    )
    helper_image: str = option(
        "image of the pods that inject faults (see `sunder docs kubernetes`)",
        "",
        metavar="IMAGE",
        has_flag=False,
    )

    def name_nodes(self, database: Database) -> tuple[str, ...]:
        from sunder.harness.plugins.kubernetes.api_server import names_of_pods
        from sunder.harness.plugins.kubernetes.manifest import names_in_manifest

        if self.pods and self.manifest:
            return names_in_manifest(self.manifest, self.pods)
        if self.pods and self.context:
            return names_of_pods(self.context, self.namespace, self.pods)
        return super().name_nodes(database)

    def finds_running_nodes(self, database: Database) -> bool:
        return True

    def uses_images(self, database: Database) -> bool:
        return True

    @property
    def has_service(self) -> bool:
        return bool(self.service)

    def missing(self, database: Database) -> Iterator[str]:
        if not self.pods:
            yield "--world kubernetes needs the label of the pods: add --kubernetes app=NAME"
        if not self.context:
            yield (
                "--kubernetes needs the name of the cluster, so that no fault hits another cluster by mistake: add --context NAME "
                "(`kubectl config get-contexts` lists the names)"
            )

    def provide(self, test: Test, folder: Path) -> Provider:
        from sunder.harness.plugins.kubernetes.api_server import open_cluster
        from sunder.harness.plugins.kubernetes.provider import Pods

        assert self.context, self
        return Pods(
            test.nodes,
            folder,
            open_cluster(self.context, self.namespace),
            self.helper_image,
            test.families,
            service=self.service,
            operator=self.operator,
            manifest=self.manifest,
        )
