"""Reads from a history what happened to the cluster: which fault harmed which node, and when. It judges nothing.

Checkers, the runner and the report all read the same timeline.

episodes       the timeline itself. It alone pairs faults with their heals
heals          whether a heal has worked, and when
steps          what the history says about one step of the nemesis
maintenance    the attempts of maintenance operations, such as compactions
formation      which nodes served clients, and how the clients were connected
operations     the kind of a client's operation, and the node that answered
observations   what sunder saw on the nodes, such as their data and their exits
"""
