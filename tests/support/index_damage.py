"""Ways to spoil the index of a directory."""

from tests.support.damage import CheckedNamespace

FILE = 1
DIRECTORY = 2
SYMLINK = 5


def cookie_key(number: int) -> bytes:
    return b"k" + number.to_bytes(8, "big")


async def spoil_index(bench: CheckedNamespace, where: int, how: str) -> None:
    spoil = bench.spoil
    if how == "no cookie":
        spoil.row(where, cookie_key(4), None)
    elif how == "cookie of nothing":
        spoil.row(where, cookie_key(40), b"nobody")
        spoil.header(where, next_cookie=41)
    elif how == "cookie of another":
        spoil.row(where, cookie_key(4), b"b")
    elif how == "same cookie twice":
        row = bench.state.get(where, b"eg")
        spoil.row(where, b"eg", row[:9] + (3).to_bytes(8, "big"))
    elif how == "above the counter":
        spoil.header(where, next_cookie=4)
    elif how == "out of bounds":
        row = bench.state.get(where, b"eg")
        spoil.row(where, b"eg", row[:9] + b"\xff" * 8)
        spoil.row(where, cookie_key(4), None)
        spoil.row(where, b"k" + b"\xff" * 8, b"g")
    elif how == "below the first":
        row = bench.state.get(where, b"eg")
        spoil.row(where, b"eg", row[:9] + (1).to_bytes(8, "big"))
        spoil.row(where, cookie_key(4), None)
        spoil.row(where, cookie_key(1), b"g")
    elif how == "no index":
        for number in (3, 4, 5):
            spoil.row(where, cookie_key(number), None)
    else:
        spoil.header(where, entries=77)
