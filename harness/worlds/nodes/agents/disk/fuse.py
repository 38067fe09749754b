"""Constants and structures of the kernel's FUSE protocol, and a function to mount.

The protocol is described in linux/fuse.h. Version 7.23 or later is needed.
"""

import ctypes
import os
import struct

WRITE_BYTES_MAX = 256 << 10
PAGE_BYTES = 4096
NAME_BYTES_MAX = 255
SUBTYPE = "sunder"
"""The type of the file system in /proc/mounts is `fuse.sunder`."""

IN = struct.Struct("<IIQQIIII")
OUT = struct.Struct("<IiQ")
ATTR = struct.Struct("<QQQQQQIIIIIIIIII")
ENTRY = struct.Struct("<QQQQII")
ATTR_OUT = struct.Struct("<QII")
OPEN_OUT = struct.Struct("<QII")
INIT_IN = struct.Struct("<IIII")
INIT_OUT = struct.Struct("<IIIIHHIIHHII24x")
READ_IN = struct.Struct("<QQIIQII")
WRITE_IN = struct.Struct("<QQIIQII")
SETATTR_IN = struct.Struct("<IIQQQQQQIIIIIIII")
CREATE_IN = struct.Struct("<IIII")
STATFS = struct.Struct("<QQQQQIII28x")
FALLOCATE_IN = struct.Struct("<QQQII")
DIRENT = struct.Struct("<QQII")

FLAGS = 1 << 0 | 1 << 5 | 1 << 12 | 1 << 22
"""The protocol features that this program uses: ASYNC_READ, BIG_WRITES, AUTO_INVAL_DATA and MAX_PAGES."""

MODE, UID, GID, SIZE, ATIME, MTIME, ATIME_NOW, MTIME_NOW = (1 << bit for bit in (0, 1, 2, 3, 4, 5, 7, 8))
HANDLE = 1 << 6
DATA_ONLY = 1
INVALIDATE_INODE = 2

_libc = ctypes.CDLL(None, use_errno=True)


def mount(directory: str) -> int:
    """Mounts the file system over the directory. Raises OSError if this fails.

    Returns the file descriptor from which to read the kernel's requests.
    """
    device = os.open("/dev/fuse", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions"
    flags = 2 | 4  # MS_NOSUID, MS_NODEV
    failed = _libc.mount(b"sunder", directory.encode(), f"fuse.{SUBTYPE}".encode(), flags, options.encode())
    if failed:
        os.close(device)
        number = ctypes.get_errno()
        raise OSError(number, f"cannot mount over {directory}: {os.strerror(number)}")
    return device
