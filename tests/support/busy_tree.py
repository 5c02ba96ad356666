"""A program that keeps changing a tree."""

import os
import random
from pathlib import Path


def work(at: Path, seed: int, steps: int) -> None:
    """Make, move, link and remove at random."""
    chance = random.Random(seed)
    for step in range(steps):
        where, to = (at.joinpath(*[f"n{chance.randrange(4)}" for _ in range(chance.randrange(3))]) for _ in range(2))
        path = where / f"n{chance.randrange(4)}"
        new = to / f"n{chance.randrange(4)}"
        act = chance.randrange(7)
        try:
            if act == 0:
                path.mkdir()
            elif act == 1:
                path.write_bytes(b"x" * chance.randrange(9000))
            elif act == 2:
                os.link(path, new)
            elif act == 3:
                path.unlink()
            elif act == 4:
                path.rmdir()
            elif act == 5:
                path.symlink_to(f"to {step}")
            else:
                path.rename(new)
        except OSError:
            continue
