"""Explains an anomaly, for `sunder explain` and for the report, which draws it.

Only an experiment may call something a cause. The capture of a run is its list of events: messages, file operations, log
lines, starts and exits. Code in this package refers to an event by its index in that list, and calls the index `at` or
`place`. The decisive event is the one that best explains a failure.

explanation    the whole page, as data and as text
decisive       chooses the analysis that finds the decisive event, by the kind of failure
  life         a wrong value: the versions of its key, what each replica held, and the event that went wrong
  answers      a wrong answer: the node that produced it
  crashes      a crash or an alarm: its own process, and what a fault did to its files
  outages      no service: the silent node, and the errors that repeat
case           the input (`Case`) and the result (`Finding`) of these analyses
life_picture   the life of a key, as data and as text
needs          what experiments have shown (reproduce/experiments.py runs them)
story          the events around the decisive one, in order of time
traffic        finds requests and replies in a capture
values         finds a key and its value in the bytes of an unknown format
payloads       turns such bytes into readable text
stacks         the stack at the decisive event (reproduce/explaining.py takes it)
unusual        the log lines and errors that green runs lack
focus          what the commands that look closer need to know
run            the operations and faults of a run, read once
"""
