"""Lockstep: runs unmodified Linux programs in simulated time, so that the same seed gives the same run.

Theory of operation

A supervisor runs all threads of all nodes under ptrace, one at a time. A thread stops at each system call that
could affect another thread. There the seed chooses who continues. When all threads wait, the clock jumps to the next
timer. So no two threads ever race, and nothing depends on the real clock.

The real kernel still does most of the work: memory, files, pipes, signals, processes. It is deterministic as long as
only one thread runs and no call blocks. The supervisor models the rest: waiting, time, random numbers, the network,
and whatever would show the host. One table says how each system call is treated (supervisor/syscalls.py).

sunder itself runs inside too, as the controller, with the user's hooks and drivers. It records the history, and asks
the supervisor for faults. The history is judged outside.

    protocol     what a run starts with, and what it leaves
    launch       starts the supervisor, and waits for its end
    requests     how the controller asks the supervisor
    supervisor/  the simulated kernel

Weak spots

* Computing takes no simulated time. Timeouts that expire during long work appear only through stalls and pauses.
* A thread that waits in a loop must make a system call, or repeat its state exactly. A loop that counts ends the run.
* A race between two plain instructions is found only within some thousand instructions after a system call.
* A seed belongs to one version of all files that the run reads. The run folder has their hashes.
* A driver may act differently if it orders objects by address. Objects in Python get numbers instead, but only if
  their class was imported with the plugin, and not under faults on clients.
* Without a trap for `cpuid`, programs see the real processor. `rdrand` is then patched in memory, but not in
  generated code.
* `cpuid` and `rdtsc` trap as SIGSEGV. In a thread that blocks this signal, the kernel then removes its handler.
* An unreadable sector does not affect a mapped file, and no permissions are checked.
"""
