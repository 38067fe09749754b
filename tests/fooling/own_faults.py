"""Faults as a user would write them. Some of them do not work."""

import sunder


class Arm(sunder.Fault):
    """Tells the database or the saboteur that its time has come."""

    inject = "touch /tmp/armed"
    observe = "ls /tmp | grep -c '^armed' || true"


class ReadOnly(sunder.Fault):
    """The primary refuses every second write."""

    inject = "touch /tmp/read-only"
    heal = "rm -f /tmp/read-only"
    observe = "ls /tmp | grep -c '^read-only' || true"


class Misses(ReadOnly):
    inject = "touch /tmp/readonly"


class ObservesNoise(Misses):
    observe = "date +%N"


class NeverHeals(sunder.Fault):
    """It has a file of its own. Otherwise, the last heal of ReadOnly would end it too."""

    inject = "touch /tmp/stuck"
    heal = "rm -f /tmp/stuk"
    observe = "ls /tmp | grep -c '^stuck' || true"


class EndsEarly(ReadOnly):
    inject = "touch /tmp/read-only; setsid sh -c 'sleep 1; rm /tmp/read-only' >/dev/null 2>&1 &"


class Unobserved(sunder.Fault):
    inject = "echo OK"


class HealsToThirdValue(ReadOnly):
    heal = "echo ended >>/tmp/read-only"
    observe = "cat /tmp/read-only 2>/dev/null || echo writable"
    effect_seconds = 0.5
