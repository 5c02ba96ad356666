"""The FUSE front-end: mounts a qunfs namespace with file contents kept locally."""

import qunfs  # noqa: F401 - it lets imports find the old names of modules
