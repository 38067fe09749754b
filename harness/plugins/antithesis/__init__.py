"""Runs the test templates of Antithesis in a compose project (docs/guides/antithesis.md)."""

PROVIDES = {
    "system": {"antithesis": "database:Antithesis"},
    "workload": {"template": "workload:template"},
    "checker": {"commands": "checker:Commands"},
}
