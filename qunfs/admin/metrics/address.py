"""Parse the address on which metrics are served."""

import re
from typing import Final

from qunfs.protocol.model.errors import LocalError

_ADDRESS: Final = re.compile(r"(?:\[([0-9A-Za-z:.%]+)\]:|([0-9A-Za-z._-]+):)?([0-9]{1,5})(\+?)")
_PORT_MAX: Final = 65535


def parse(text: str, server: int = 0) -> tuple[str, int]:
    """Parse ``[HOST:]PORT`` into a host and a port.  Raise LocalError if it is invalid.

    A trailing ``+`` adds the replica's number ``server`` to the port, unless the port is 0.
    """
    if match := _ADDRESS.fullmatch(text):
        port = int(match[3])
        if port and match[4]:
            port += server
        if port <= _PORT_MAX:
            return match[1] or match[2] or "127.0.0.1", port
    raise LocalError(f"{text!r} is not a metrics address: give PORT or HOST:PORT, such as 9470 or 0.0.0.0:9470")
