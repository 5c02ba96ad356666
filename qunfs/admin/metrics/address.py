"""Parse the address on which metrics are served."""

from qunfs.net.host_port import PORT_MAX, AddressError, parse_address


def parse(text: str, server: int = 0) -> tuple[str, int]:
    """Parse ``[HOST:]PORT`` into a host and a port.  Raise LocalError if it is invalid.

    A trailing ``+`` adds the replica's number ``server`` to the port, unless the port is 0.
    """
    try:
        host, port = parse_address(text.removesuffix("+"), default_host="127.0.0.1")
        if port and text.endswith("+"):
            port += server
        if port > PORT_MAX:
            raise AddressError(f"its port would be {port}")
    except AddressError as error:
        advice = "give PORT or HOST:PORT, such as 9470 or 0.0.0.0:9470"
        raise AddressError(f"{text!r} is not a metrics address: {error}; {advice}") from None
    return host, port
