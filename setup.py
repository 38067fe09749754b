"""Lists the packages. The top-level folders become parts of `sunder`: for example, `store` becomes `sunder.store`.

`docs` and `examples` are parts too, although they have no modules, so that `sunder docs` finds them in every installation.
"""

from setuptools import find_namespace_packages, setup

PARTS = ("checkers", "harness", "history", "lockstep", "machine", "nemeses", "store", "timeline", "workloads")

found = find_namespace_packages(include=[f"{part}*" for part in PARTS], exclude=["*__pycache__*"])

setup(
    packages=["sunder", "sunder.docs", "sunder.examples", *(f"sunder.{name}" for name in found)],
    package_dir={"sunder": "sunder", **{f"sunder.{part}": part for part in (*PARTS, "docs", "examples")}},
)
