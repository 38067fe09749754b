"""The world in which unmodified programs run in simulated time. It adapts the library `sunder.lockstep`.

sunder itself runs inside, as the controller, with the user's hooks and drivers. It records the history, and asks the
supervisor for faults. The history is judged outside.

    world        `sunder.Lockstep`: what it can run, and what it refuses
    blueprint    what a node is made of; `roots` and `services` find that in this machine, packages and images
    outside      starts the supervisor, and takes the recorded run
    boot         loads the controller
    controller/  sunder inside: nodes and faults, as requests to the supervisor

`sunder exec` needs no controller: see `single_command`.
"""
