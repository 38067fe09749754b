"""A restarted node confused two requests: an answer to a request from before the restart was used for a new request.

The request ids began at 1 after every start. So an old answer could have the id of a new request, and values appeared
under other keys. This happened in three of 10,000 runs of the standard presets. Now the ids begin at a random
number after every start (store/quorum.py).
"""

from cluster import SECOND
from scenes import scene
from simulated import Scene, play, with_valve

from sunder.nemeses.fault import Kill, Restart
from sunder.store.messages import ReadDone


@scene(play, names=("n1", "n2", "n3"), make=with_valve, anti_entropy=False)
async def test_no_value_appears_under_another_key(c: Scene) -> None:
    assert (await c.ask("n2", "PUT", "/kv/b/old?w=3", b"v")).status == 204
    n2, n3 = c.valve("n2"), c.valve("n3")
    n2.keeps = n3.keeps = lambda _dst, message: isinstance(message, ReadDone)
    for _ in range(10):
        assert (await c.ask("n1", "GET", "/kv/b/old?r=1")).values == [b"v"]
    await c.world.sleep(SECOND // 10)
    await c.world.inject(Kill(("n1",)))
    await c.world.inject(Restart(("n1",)))
    reading = c.world.spawn(c.ask("n1", "GET", "/kv/b/new?r=2"), name="reading")
    await c.world.sleep(SECOND // 10)
    assert not reading.done()
    assert n2.let_go() == 11  # ten answers to the dead node, and then the one that the read waits for
    assert (await reading).values == []
