"""A helper for calls that leave a receipt."""

from dataclasses import replace

import msgpack


def once(number, call):
    argument = msgpack.packb((number.to_bytes(16), msgpack.unpackb(call.argument)))
    return replace(call, method=f"once.{call.method}", argument=argument)
