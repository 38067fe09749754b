"""Faults as plain values, and the plans that decide when they happen.

This module exports the families for `Test.faults`.
"""

from sunder.nemeses.client import CLIENT
from sunder.nemeses.clock import clock as CLOCK
from sunder.nemeses.disk import disk_full as DISK_FULL
from sunder.nemeses.disk import fsync as FSYNC
from sunder.nemeses.disk import rollback as ROLLBACK
from sunder.nemeses.disk import rot as ROT
from sunder.nemeses.disk import slow_disk as SLOW_DISK
from sunder.nemeses.disk import wipe as WIPE
from sunder.nemeses.failpoint import failpoint as FAILPOINT
from sunder.nemeses.membership import MEMBERSHIP
from sunder.nemeses.network import network as NETWORK
from sunder.nemeses.partition import partition as PARTITION
from sunder.nemeses.process import kill as KILL
from sunder.nemeses.process import new_address as NEW_ADDRESS
from sunder.nemeses.process import pause as PAUSE
from sunder.nemeses.process import power as POWER
from sunder.nemeses.process import stop as STOP
from sunder.nemeses.process import throttle as THROTTLE

__all__ = [
    "CLIENT",
    "CLOCK",
    "DISK_FULL",
    "FAILPOINT",
    "FSYNC",
    "KILL",
    "MEMBERSHIP",
    "NETWORK",
    "NEW_ADDRESS",
    "PARTITION",
    "PAUSE",
    "POWER",
    "ROLLBACK",
    "ROT",
    "SLOW_DISK",
    "STOP",
    "THROTTLE",
    "WIPE",
]
