"""The number of examples that property tests draw."""

import os

FRESH = os.environ.get("CI_EXAMPLES") == "fresh"
"""Whether each run draws new examples. `.ci/night fresh-examples` does so, and draws more of them. All other runs use the same examples
every time."""

FEW = 500 if FRESH else 50
MANY = 5_000 if FRESH else 500
"""For slow tests."""
