"""Every way to inject faults into real nodes can be set up."""

import pytest

from sunder.harness.worlds.nodes.diagnosis import MECHANISMS
from sunder.harness.worlds.nodes.mechanism import Mechanism


@pytest.mark.parametrize("kind", MECHANISMS)
def test_a_new_mechanism_has_cut_no_link(kind: type[Mechanism]) -> None:
    assert kind({}, lambda: 0, 1).blocked == frozenset()
