"""The life of a key in any database: its versions, what each replica held, and the event that went wrong.

The history says which write replaced which. A source of evidence says what the nodes stored, and all sources say it as
moments. The decisive event is the first moment that contradicts the history, and never the read that noticed it. If the
source cannot tell the node or the moment, the result is an interval. The page draws each replica as a lane.

following    puts the parts together
trails       finds the key of an anomaly and builds its lanes; subject finds the write
sources/     turns disk writes and replica reads into moments; dynamo/ does that for the built-in store's change log
lanes        knows what each node held at each moment
first_wrong  decides which replica went wrong first; records finds the wrong ones, and suspects the doubts
questions    asks for a mistake that has left no wrong record; each answer is a `Mistake`
  quorums    an acknowledgement with too few copies
  losses     a destroyed copy
  restarts   a change that a restart has undone
  reads      an answer without the write
  waits      where the time went while a replica was behind
fate         says who acknowledged the write, which faults it met, and who missed or lost it
files        follows copies through the files of a node, for saving (a step of a change log) and durability (any write)
drawing      makes the picture, for a red run or for a green one
  graph      chooses the versions around the failure
  rows       chooses the moments around the failure
words        describes a moment
"""
