"""A source tree for clients to copy: small, and buildable without headers or a C library."""

import hashlib
import subprocess
from pathlib import Path
from random import Random
from typing import Final

_MAKEFILE: Final = b"""\
program: main.o sum.a
\tld -o $@ $^
sum.a: lib/sum.o
\tar rcD $@ $^
%.o: %.c include/sum.h
\tgcc -nostdinc -fno-stack-protector -Iinclude -c -o $@ $<
"""
TREE: Final = {
    "Makefile": _MAKEFILE,
    "include/sum.h": b"int sum(int, int);\n",
    "lib/sum.c": b'#include "sum.h"\nint sum(int a, int b) { return a + b; }\n',
    "main.c": b'#include "sum.h"\nvoid _start(void) { asm("syscall" : : "a"(60), "D"(sum(40, 2))); }\n',
    **{
        f"data/{size % 3}/{size} bytes": Random(size).randbytes(size) for size in (0, 1, 2, 3, 4095, 4096, 4097, 70_000)
    },
}
"""Its program exits with 42."""
LARGE: Final = Random(0).randbytes(2_200_001)
"""Takes five WRITEs."""


def toolchain() -> list[str]:
    """The programs that build it."""
    compiler = subprocess.run(["gcc", "-print-prog-name=cc1"], capture_output=True, text=True, check=True).stdout
    return ["make", "gcc", compiler.strip(), "as", "ar", "ld"]


def plant(folder: Path) -> Path:
    for name, contents in TREE.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(contents)
    return folder


def digests(folder: Path) -> set[str]:
    """The lines that md5sum prints for the regular files below a folder."""
    return {
        f"{hashlib.md5(path.read_bytes(), usedforsecurity=False).hexdigest()}  ./{path.relative_to(folder)}"
        for path in folder.rglob("*")
        if path.is_file() and not path.is_symlink()
    }
