"""In real time, a dense run injects each family, and still ends on time."""

import pytest
from slow_world import Timed, prepare

from sunder.history.generator import SECOND
from sunder.nemeses import PARTITION, PAUSE
from sunder.nemeses.fault import Evidence


def play_dense(world: Timed, seed: int, seconds: float) -> tuple[float, set[str]]:
    """Returns when the last round has ended, and the steps that were taken."""
    faults = [PAUSE, PARTITION]
    parts = prepare(world, faults=faults, dense=True, time_seconds=seconds, seed=seed, concurrency=2)

    async def main() -> None:
        load = parts.load
        await load.start()
        while await load.run_round():
            step = parts.nemesis.begin_settle()
            await parts.nemesis.heal_all()
            assert not parts.nemesis.effects.standing
            parts.nemesis.end_settle(step, Evidence(True, "", 0, 0))
        await load.finish()

    world.run(main())
    assert not parts.session.errors
    return world.now_ns() / SECOND, {name.split()[0] for name, _ in world.injections}


SLOW_STEPS = dict.fromkeys(("pause", "resume", "partition", "heal-partition"), 0.4)


@pytest.mark.parametrize("seed", range(6))
def test_slow_steps_do_not_make_a_dense_run_outlast_its_time(seed: int) -> None:
    assert 18 < play_dense(Timed(before=SLOW_STEPS), seed, 20)[0] < 21


def test_a_dense_run_injects_and_heals_each_family_however_short_its_time() -> None:
    assert play_dense(Timed(before=SLOW_STEPS), 1, 0.1)[1] == {*SLOW_STEPS}


@pytest.mark.parametrize("seed", range(3))
def test_a_long_first_round_is_cut_once_it_has_injected_each_family(seed: int) -> None:
    very_slow = dict.fromkeys(SLOW_STEPS, 3.0)
    ended, taken = play_dense(Timed(before=very_slow), seed, 1)
    assert (ended < 25, taken) == (True, {*SLOW_STEPS})
