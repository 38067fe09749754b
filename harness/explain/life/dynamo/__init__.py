"""Reads the change log and the messages of the built-in store. No other part of the life of a key knows that store.

change_log     turns the steps of simulated nodes into moments
polls          does that for the steps that real nodes have reported
messages       finds the messages with a record of the key
confirmations  finds a confirmation of a write that was not stored, or not durable yet
repairs        finds the last attempts of hints and anti-entropy to repair a replica
"""
