"""A tree shaped like installed Python packages: many small modules, a few large ones.  A seed decides everything."""

import hashlib
import keyword
import os
from pathlib import Path
from random import Random
from typing import Final

ENTRY_BYTES: Final = 13_500
"""On average: 27 MB for 2,000 entries."""
ENTRIES_PER_DIRECTORY: Final = 10
DEPTH_MAX: Final = 6
TOP_LEVEL_SHARE: Final = 0.15
SIZE_SIGMA: Final = 1.5
"""Of log-normal sizes: the median file has a third of the mean size."""
MODIFIED_S: Final = 1_700_000_000
"""Long ago, because git reads a file again that is as young as its index."""
_LINES: Final = 4096


def generate(top: Path, entries: int, seed: int) -> list[str]:
    """Make ``top/lib``, so many files and directories in all; the files' paths from ``top``, sorted."""
    chance = Random(seed)  # noqa: S311 - it must be repeatable
    directories = [Path("lib")]
    for number in range(entries // ENTRIES_PER_DIRECTORY):
        parent = chance.choice(directories)
        if len(parent.parts) >= DEPTH_MAX or chance.random() < TOP_LEVEL_SHARE:
            parent = directories[0]
        directories.append(parent / f"package_{number}")
    files = [directory / "__init__.py" for directory in directories]
    popularity = [chance.expovariate(1) for _ in directories]
    homes = chance.choices(directories, popularity, k=entries - 2 * len(directories))
    files += [home / f"module_{number}.py" for number, home in enumerate(homes)]

    for directory in directories:
        (top / directory).mkdir(parents=True)
    weights = [chance.lognormvariate(0, SIZE_SIGMA) for _ in files]
    scale, lines = entries * ENTRY_BYTES / sum(weights), _lines(chance)
    shortest = min(map(len, lines))
    for file, weight in zip(files, weights, strict=True):
        size = round(weight * scale)
        (top / file).write_bytes(b"".join(chance.choices(lines, k=size // shortest + 1))[:size])
    for path in (*files, *directories):
        os.utime(top / path, (MODIFIED_S, MODIFIED_S))
    return sorted(map(str, files))


def _lines(chance: Random) -> list[bytes]:
    """Text with few different words, which compresses as source code does."""
    words = [*keyword.kwlist, *(f"name_{number}" for number in range(200))]
    return [f"{'    ' * chance.randrange(4)}{' '.join(chance.choices(words, k=6))}\n".encode() for _ in range(_LINES)]


def contents(top: Path) -> dict[Path, bytes | None]:
    """Everything below a directory: a digest for each file, None for each directory."""
    return {
        path.relative_to(top): None if path.is_dir() else hashlib.sha256(path.read_bytes()).digest()
        for path in top.rglob("*")
    }
