"""Explains an anomaly, for `sunder explain` and for the report. Only an experiment may call something a cause.

explanation    the whole page, as data and as text
decisive       one question for each kind of failure; its answer is the decisive event
  copies       a lost or stale write: the acknowledgement with too few copies, or the event that left too few
  answers      a wrong answer: the node that made it
  crashes      a crash or an alarm: its own process, and what a fault did to its files
  outages      no service: the silent node, and the errors that repeat
  life         a key of the built-in store: its versions, what each replica held, and the step that went wrong
case           what all these questions know, and the form of their answers
needs          what experiments have shown (reproduce/experiments.py runs them)
story          the events around the decisive one, in order of time
traffic        finds requests and replies in a capture
values         finds a key and its value in the bytes of an unknown format
payloads       makes such bytes legible
stacks         the stack at the decisive event (reproduce/explaining.py takes it)
section        draws the explanation
"""
