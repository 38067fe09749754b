"""The life of a key in the built-in store: its versions, what each replica held, and the event that went wrong.

The history says which write replaced which. The steps of the nodes (store/steps.py) say what they stored. A step that
contradicts the history is a mistake of the store. The page draws each replica as a lane: a timeline of what it held.

following    puts the parts together, for a red run or for a green one
subject      finds the key and the write that an anomaly is about
polls        makes steps from the changes that real nodes have reported
lanes        replays the steps of that key, and knows what each node held at each moment
mistakes     asks for the decisive event
  records    a record that contradicts the history
  quorums    a confirmation or an acknowledgement that came too early
  losses     a destroyed copy
  restarts   a change that a restart has undone
  reads      an answer without the write
  repairs    the last attempts to repair a replica
disks        follows a record through the files of a node
graph        chooses the versions around the failure
rows         chooses the moments around the failure
words        describes a step
picture      the result, as data and as text
"""
