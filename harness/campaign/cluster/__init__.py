"""Runs the tasks of a campaign on the workers of a Dask cluster. This page is the whole policy.

What is sent (needs.py, bundle.py)
    Everything is built on this machine. A process with that build then lists the files and variables that a task needs.
    Those form the build's *bundle*. It grows if a later task needs more, and each worker gets each file of it once.
    Options and variables travel with each task, and not in the bundle. So do the secrets that occur in the bundle,
    which the worker must mask.

Where it lands (remote.py)
    A worker keeps each bundle below a temporary root, where each file has its path of this machine. So relative paths
    work as they are. Absolute paths in a task get the root as a prefix, and all that comes back loses it.
    The copy lasts as long as Dask remembers the task that has created it. So it also goes if the campaign is killed.
    The images that were built from it go with it (worlds/containers/reap.py).

Who may run a task (workers.py)
    Images and installed programs are not sent. Before its first task, a worker must show that it has the same ones, and
    that the database answers in a short run without faults. If that run fails here too, the worker is not to blame.
    If no worker can run another commit, this machine runs it. A task whose worker is lost runs again (reproduce/executor.py).
"""
