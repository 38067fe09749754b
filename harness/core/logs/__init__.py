"""Finds alarms, such as panics and failed assertions, in the logs of the nodes."""
