"""The supervisor's ticks, which end each wait for a thread that spins."""

import subprocess
import sys

MISSING_A_SIGNAL = """
import signal
from sunder.lockstep.supervisor.tracee import Tracer

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
with Tracer().watching():
    for _ in range(2):  # this takes each signal away from the handler
        assert signal.sigtimedwait([signal.SIGALRM], 30)
"""


def test_the_ticks_go_on_although_the_handler_has_missed_one():
    subprocess.run([sys.executable, "-c", MISSING_A_SIGNAL], check=True)
