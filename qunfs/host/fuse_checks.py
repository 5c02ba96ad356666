"""Whether this machine lets this user mount: asked before anything starts that would need it."""

import errno
import os
import subprocess
from typing import Final

from qunfs.protocol.model.errors import LocalError

DEVICE: Final = "/dev/fuse"


def require_fuse() -> None:
    """All that it takes to mount and to unmount.  Raises LocalError."""
    require_device()
    require_fusermount()


def require_device() -> None:
    """Open it: a container may forbid that whatever its mode says.  Raises LocalError."""
    try:
        os.close(os.open(DEVICE, os.O_RDWR))
    except OSError as error:
        if error.errno == errno.EACCES:
            problem = f"this user may not use it; allow it (chmod 666 {DEVICE}), or mount as root"
        else:
            cause = "not there" if error.errno == errno.ENOENT else error.strerror
            problem = f"{cause}; load it (modprobe fuse), in a container allow it (--device {DEVICE})"
        raise LocalError(f"{DEVICE}: {problem}") from error


def require_fusermount() -> None:
    """Raises LocalError unless it runs."""
    done = fusermount("-V")
    if done.returncode != 0:
        raise _broken(" ".join(done.stderr.split()) or f"exit code {done.returncode}")


def fusermount(*words: str) -> subprocess.CompletedProcess[str]:
    """Run it.  Raises LocalError when it cannot be started."""
    command = ["fusermount3", *words]
    try:
        return subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    except FileNotFoundError as error:
        raise LocalError("fusermount3 is missing; install the package fuse3") from error
    except OSError as error:
        raise _broken(error.strerror) from error


def _broken(cause: str | None) -> LocalError:
    return LocalError(f"fusermount3 does not run ({cause}); install the package fuse3 again")
