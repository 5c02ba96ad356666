"""The setuptools build backend, plus build requirements that are fetched only for wheels, not sdists or editables."""

import os
import tomllib
from pathlib import Path

from setuptools.build_meta import *  # noqa: F403 - re-exports all other hooks


def get_requires_for_build_wheel(config_settings: object = None) -> list[str]:  # noqa: ARG001 - set by PEP 517
    """Return the pinned mypyc version that was tested, and the runtime dependencies.

    mypyc reads the dependencies' types, and generating the manual imports the commands.  Neither needs pyfuse3, which
    would have to be compiled first.
    """
    libraries = tomllib.loads(Path("pyproject.toml").read_text("utf-8"))["project"]["dependencies"]
    compiler = [line for line in Path("constraints.txt").read_text("utf-8").split() if line.startswith("mypy==")]
    if os.environ.get("QUNFS_PURE"):
        compiler = []
    return compiler + [library for library in libraries if not library.startswith("pyfuse3")]
