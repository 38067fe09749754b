"""sunder inside lockstep. It drives the nodes as it drives containers, but asks the supervisor instead of a shell."""

from sunder.lockstep import connect

supervisor = connect()
