"""The rights that a test needs in a namespace of a Kubernetes cluster."""

from typing import Any

from sunder.harness.plugins.kubernetes.manifest import plural, read_manifest

RULES = (
    ("", ("pods",), ("get", "list", "delete")),
    ("", ("pods/log",), ("get",)),
    ("", ("pods/exec", "pods/portforward"), ("get", "create")),
    ("", ("pods/eviction",), ("create",)),
    ("", ("events",), ("list",)),
    ("batch", ("jobs",), ("create", "list", "patch", "deletecollection")),
)
"""For each rule: the group of the API, the resources, and what the test does with them."""


def manifests(namespace: str, account: str, created: str = "") -> list[dict[str, Any]]:
    """Returns a role with only the necessary rights, a service account, and the binding between them.

    `created` is the manifest of a database that tests create.
    """

    def build_object(kind: str, name: str, group: str = "") -> dict[str, Any]:
        version = f"{group}/v1" if group else "v1"
        return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": namespace}}

    group = "rbac.authorization.k8s.io"
    described = read_manifest(created) if created else []
    kinds = {(each["apiVersion"].rpartition("/")[0], plural(each["kind"])) for each in described}
    creates = [(api, (kind,), ("get", "create")) for api, kind in sorted(kinds)]
    volumes = ("", ("persistentvolumeclaims",), ("get",))
    rules = [
        {"apiGroups": [api], "resources": [*resources], "verbs": [*verbs]}
        for api, resources, verbs in (*RULES, *creates, *([volumes] if created else []))
    ]
    return [
        build_object("ServiceAccount", account),
        {**build_object("Role", account, group), "rules": rules},
        {
            **build_object("RoleBinding", account, group),
            "roleRef": {"apiGroup": group, "kind": "Role", "name": account},
            "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": namespace}],
        },
    ]
