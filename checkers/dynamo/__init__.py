"""Checks what replicated stores guarantee: no lost writes or false siblings, enough copies, and convergence."""
