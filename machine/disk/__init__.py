"""A disk that loses unsynced data. FUSE puts it under real nodes, and the supervisor under those in lockstep."""
