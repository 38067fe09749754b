"""SeaweedFS with the shipped client for S3 and Object Lock."""

import seaweedfs_api

from sunder.databases import S3LockApi


class SeaweedLocks(seaweedfs_api.SeaweedApi):
    client = S3LockApi
