"""Describe the hardware, software versions and command line that produced a benchmark result."""

import os
import platform
import ssl
import subprocess
import sys
from contextlib import suppress
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Final

import qunfs
from qunfs import native
from qunfs.base.formatting import quoted
from qunfs.bench.rows import Origin, Scalar
from qunfs.host.proc_files import may_trace

_LIBRARIES: Final = ("cryptography", "lmdb", "msgpack", "mypy", "pyfuse3", "trio")


def this_origin() -> Origin:
    """Describe the running command.  Whoever writes its results fills in when it has finished."""
    return Origin(command(), "", frozendict(machine()), frozendict(versions()))


def machine() -> dict[str, Scalar]:
    """Return the hardware and kernel details that are needed to compare results from different machines."""
    return {
        "processor": _row("/proc/cpuinfo", "model name"),
        "processors": os.cpu_count(),
        "memory_mb": int(_row("/proc/meminfo", "MemTotal").split()[0] or 0) // 1024,
        "kernel": platform.release(),
        "virtual": "hypervisor" in _row("/proc/cpuinfo", "flags").split(),
        "idle_poll_ns": _text("/sys/module/haltpoll/parameters/guest_halt_poll_ns"),
        "may_trace": may_trace(),
    }


def how_to_compile() -> str:
    """Return instructions for enabling compiled code in this installation."""
    steps = [f"unset {native.PURE}"] if os.environ.get(native.PURE) else []
    if (native.ROOT / "scripts/build-native").exists():
        steps.append(f"run ./scripts/setup in {native.ROOT}")
    elif not (steps and native.BUILDS.is_dir()):
        steps.append(
            "install gcc and Python's headers, then install your copy of the source again, with --force-reinstall"
        )
    return " and ".join(steps)


def warn_if_uncompiled() -> None:
    """Print a note with build instructions to stderr if qunfs is running without compiled code."""
    if not native.active():
        print(f"note: qunfs ran uncompiled, which is slower; to compile it, {how_to_compile()}", file=sys.stderr)


def versions() -> dict[str, Scalar]:
    """Return the versions of qunfs, Python and performance-critical libraries, the build type and the git commit."""
    known: dict[str, Scalar] = {"qunfs": qunfs.__version__, "python": platform.python_version()}
    for library in _LIBRARIES:
        with suppress(PackageNotFoundError):
            known[library] = version(library)

    return {**known, "openssl": ssl.OPENSSL_VERSION, "compiled": native.active(), "commit": _commit()}


def command() -> str:
    """Return the current command line, quoted for a shell."""
    return quoted("qunfs", *sys.argv[1:])


def _commit() -> str:
    """Return the checkout's git commit, with "+" appended if files are modified, or "" outside a checkout."""
    # An installed copy may lie inside another project's checkout, whose commit git would report.
    if not (native.ROOT / ".git").exists():
        return ""
    with suppress(OSError, subprocess.SubprocessError):
        process = subprocess.run(
            ["git", "-C", str(native.ROOT), "describe", "--always", "--dirty=+", "--abbrev=12"],
            capture_output=True, text=True, check=False, timeout=10.0,
        )  # fmt: skip
        return process.stdout.strip()
    return ""


def _row(path: str, name: str) -> str:
    """Return the value of the first ``name: value`` line in a file, or "" if there is none."""
    for row in _text(path).splitlines():
        key, colon, value = row.partition(":")
        if colon and key.strip() == name:
            return value.strip()
    return ""


def _text(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace").strip()
    except OSError:
        return ""
