"""A disk that loses unsynced data. Real nodes use it through FUSE, and nodes in lockstep through the supervisor."""
