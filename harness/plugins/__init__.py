"""The features that ship as plugins. sunder works without any of them, and no other code imports them.

Each folder has one feature. Its `PROVIDES` maps a kind, such as `command`, to names and their places in the folder.
sunder imports such a place only when it needs it (sunder/registry.py). A user's plugin needs no such list, because sunder
imports it anyway, and finds the same kinds of things by their classes (config/plugins.py).
"""
