"""The number of examples that property tests draw."""

import os

FRESH = os.environ.get("CI_EXAMPLES") == "fresh"
"""With `CI_EXAMPLES=fresh`, each run draws new examples, and more of them. CI and the night always use the same ones."""

FEW = 500 if FRESH else 50
MANY = 5_000 if FRESH else 500
"""For slow tests."""
