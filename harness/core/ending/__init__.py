"""The end of a run, after the last heal: the recovery, and the final reads."""
