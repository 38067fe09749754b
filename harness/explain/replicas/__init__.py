"""The life of a key in a user's store with siblings. It records no steps, so sunder sees its replicas only from outside.

following    puts the parts together, and draws them like the life of a key in the built-in store (life/)
sightings    finds what each replica held, in the writes to its disk and in replica reads
first_wrong  finds the first of these writes that contradicts the history
"""
