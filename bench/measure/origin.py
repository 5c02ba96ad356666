"""Describe the hardware, software versions and command line that produced a benchmark result."""

import os
import platform
import re
import ssl
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import replace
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
    """Describe the running command, which has not finished yet."""
    processor = _text("/proc/cpuinfo")
    model = re.search(r"^model name\s*:(.*)", processor, re.MULTILINE)
    machine: dict[str, Scalar] = {
        "processor": model[1].strip() if model else "",
        "processors": os.cpu_count(),
        "memory_mb": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20,
        "kernel": platform.release(),
        "virtual": "hypervisor" in processor.split(),
        "idle_poll_ns": _text("/sys/module/haltpoll/parameters/guest_halt_poll_ns"),
        "may_trace": may_trace(),
    }
    versions: dict[str, Scalar] = {"qunfs": qunfs.__version__, "python": platform.python_version()}
    for library in _LIBRARIES:
        with suppress(PackageNotFoundError):
            versions[library] = version(library)
    versions |= {"openssl": ssl.OPENSSL_VERSION, "compiled": native.active(), "commit": _commit()}
    return Origin(quoted("qunfs", *sys.argv[1:]), "", frozendict(machine), frozendict(versions))


def finished(origin: Origin) -> Origin:
    """Return an origin with the present time, for the results so far."""
    return replace(origin, finished=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()))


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


def _text(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace").strip()
    except OSError:
        return ""
