"""``python long_line.py MS``: simulate a link with a round-trip time of MS between two tun devices, near and far."""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000


def device(name):
    opened = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(opened, TUNSETIFF, struct.pack("16sH22x", name, IFF_TUN | IFF_NO_PI))
    return opened


def main(milliseconds):
    near = device(b"near")
    far = device(b"far")
    if os.fork():
        return
    under_way = deque()
    while True:
        wait_s = max(0, under_way[0][0] - time.monotonic()) if under_way else None
        for ready in select.select([near, far], [], [], wait_s)[0]:
            under_way.append((time.monotonic() + milliseconds / 2000, near + far - ready, os.read(ready, 1 << 16)))
        while under_way and under_way[0][0] <= time.monotonic():
            try:
                os.write(*under_way.popleft()[1:])
            except OSError:  # The receiving device is not up yet.
                continue


if __name__ == "__main__":
    main(float(sys.argv[1]))
