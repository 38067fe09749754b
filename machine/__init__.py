"""Models of a machine's parts. Several worlds use each of them, so a fault means the same in all.

    disk/        what a power loss destroys, and the other faults of a disk
    failpoints/  the places at which a thread can be held, and their names
    links        packets on an impaired link
    wallclock    the error of a clock
    logs         which files are logs
    syscalls     the numbers of system calls
    draws        random numbers that depend only on the seed and their purpose

`disk`, `failpoints` and `syscalls` also run on real nodes, so they import only the standard library and each other.
"""
