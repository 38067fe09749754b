"""The supervisor: a process that runs all threads of all nodes, one at a time. The package above explains the theory.

Its files, in the order in which to read them:

    linux, tracee                        call the real kernel, and hold one thread
    clock, processor, entropy            the time and the processor that programs see
    scheduler                            nodes, processes and threads, and who runs next
    syscalls, kernel                     the table of all system calls, and the parts that model them:
      time, futexes, processes, signals, timers, waits
      descriptors, polling, fifos, aio
      links, options, addresses, tcp, udp, interfaces, sockets
      files, contents, metadata, disk
      bytecode, procfs, system, commands
    gaps                                 what programs have asked for in vain
    stepper, preemption, failpoints     run one thread until its next stop
    go                                   saves stops in programs that are written in Go
    output, trace, hashes                what nodes print, and what makes two runs equal
    cores, coverage                      core dumps, and the functions that have run
    sandbox, control, __main__           build the nodes, and answer the controller's requests
"""
