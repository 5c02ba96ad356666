"""Check that this user can mount FUSE file systems, before starting anything that needs one."""

import errno
import os
import subprocess
from typing import Final

from qunfs.protocol.model.errors import LocalError

DEVICE: Final = "/dev/fuse"


def require_fuse() -> None:
    """Raise LocalError unless /dev/fuse and fusermount3, needed to mount and unmount, are both usable."""
    require_device()
    require_fusermount()


def require_device() -> None:
    """Raise LocalError unless /dev/fuse can be opened.  A container may forbid that regardless of its mode."""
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
    """Raise LocalError unless fusermount3 runs."""
    done = fusermount("-V")
    if done.returncode != 0:
        raise _broken(" ".join(done.stderr.split()) or f"exit code {done.returncode}")


def fusermount(*words: str) -> subprocess.CompletedProcess[str]:
    """Run fusermount3 with these arguments.  Raises LocalError if it cannot be started."""
    command = ["fusermount3", *words]
    try:
        return subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    except FileNotFoundError as error:
        raise LocalError("fusermount3 is missing; install the package fuse3") from error
    except OSError as error:
        raise _broken(error.strerror) from error


def _broken(cause: str | None) -> LocalError:
    return LocalError(f"fusermount3 does not run ({cause}); install the package fuse3 again")
