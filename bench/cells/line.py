"""A delay line: a network namespace whose packets to and from this machine are delayed.

``python -m qunfs.bench.cells.line MS`` connects a new namespace to the current one with two tun devices, and
holds each packet for MS/2 milliseconds.  Programs in the namespace reach this machine's servers at their usual
addresses, including 127.0.0.1, so any network file system can be mounted with added latency.  The devices and routes
disappear with the process.  Packets pass through user space, because not every kernel has netem.
"""

import contextlib
import fcntl
import os
import secrets
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from qunfs.base.own_code import python_command
from qunfs.protocol.model.errors import LocalError

_READY: Final = "ready"
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN_NO_PI: Final = 0x1001
_MTU: Final = 60_000
"""MTU of the tun devices.  Large packets keep the forwarding process's CPU time low."""


def require_root() -> None:
    """Raise LocalError unless this process runs as root, which creating a network namespace requires."""
    if os.geteuid() != 0:
        raise LocalError("this kind of --delay makes a network namespace: run it as root, or leave out --delay")


@contextlib.contextmanager
def delay_line(round_trip_ms: float) -> Iterator[int]:
    """Run a delay line process during the block, and yield its pid.  Raises LocalError."""
    require_root()
    with subprocess.Popen(
        python_command(__name__, str(round_trip_ms)),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as child:
        assert child.stdout is not None
        if (first_line := child.stdout.readline().strip()) != _READY:
            raise LocalError(f"cannot set up the delay, which needs /dev/net/tun and iproute2: {first_line}")
        yield child.pid


def behind(line: int) -> list[str]:
    """Return the command prefix that runs a program in the network namespace of the delay line with pid ``line``."""
    return ["nsenter", f"--net=/proc/{line}/ns/net"]


def _device(name: str, *commands: str) -> int:
    """Create a tun device, configure it with ``ip`` commands, and return its descriptor."""
    tun = os.open("/dev/net/tun", os.O_RDWR)
    # ``struct ifreq``: the name, the flags (a tun device without packet information), and padding.
    fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TUN_NO_PI))
    Path(f"/proc/sys/net/ipv4/conf/{name}/route_localnet").write_text("1")
    for command in (f"link set mtu {_MTU} txqueuelen 10000 up", *commands):
        subprocess.run(["ip", *command.split(), "dev", name], check=True)
    return tun


def _connect() -> tuple[int, int]:
    """Move this process to a new network namespace, and return the descriptors of the outer and inner tun devices."""
    # 198.18.0.0/15 is reserved for benchmarks.  A random address lets several delay lines coexist.
    high = secrets.randbelow(256)
    low = 1 + secrets.randbelow(254)
    name = f"qunfs-{high}-{low}"
    address = f"198.18.{high}.{low}"
    near = _device(name, f"route add {address}")
    os.unshare(os.CLONE_NEWNET)
    # Loopback stays down so that 127.0.0.1 is routed through the tun device.  Some clients must still bind to that
    # address, so allow non-local binds.
    Path("/proc/sys/net/ipv4/ip_nonlocal_bind").write_text("1")
    return near, _device(name, f"address add {address}", "route add default")


def forward(near: int, far: int, one_way_s: float, stop: int) -> None:
    """Forward packets in order between two descriptors, each delayed by ``one_way_s``, until ``stop`` is readable."""
    in_flight: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait_s = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        # Use select, because poll would round the timeout to milliseconds.
        for source in select.select([near, far, stop], [], [], wait_s)[0]:
            if source == stop:
                return
            destination = far if source == near else near
            in_flight.append((time.monotonic() + one_way_s, destination, os.read(source, _MTU)))
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, destination, packet = in_flight.popleft()
            os.write(destination, packet)


def main(round_trip_ms: str) -> None:
    """Run a delay line until standard input is closed."""
    try:
        near, far = _connect()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(str(error))
    with contextlib.suppress(OSError):
        # The default timer slack would add 50 microseconds in each direction.
        Path("/proc/self/timerslack_ns").write_text("1")
    print(_READY, flush=True)
    forward(near, far, float(round_trip_ms) / 2000, sys.stdin.fileno())


if __name__ == "__main__":
    main(*sys.argv[1:])
