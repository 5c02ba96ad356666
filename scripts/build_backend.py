"""setuptools' build backend, with what only a wheel needs: an sdist or an editable install fetches none of it."""

import os
import tomllib
from pathlib import Path

from setuptools.build_meta import *  # noqa: F403 - all other hooks


def get_requires_for_build_wheel(config_settings: object = None) -> list[str]:  # noqa: ARG001 - the hook's
    """The mypyc that the tests have seen, and the libraries: it reads their types, and the manual loads the commands.

    Neither needs pyfuse3, which would have to be compiled first.
    """
    libraries = tomllib.loads(Path("pyproject.toml").read_text("utf-8"))["project"]["dependencies"]
    compiler = [line for line in Path("constraints.txt").read_text("utf-8").split() if line.startswith("mypy==")]
    if os.environ.get("QUNFS_PURE"):
        compiler = []
    return compiler + [library for library in libraries if not library.startswith("pyfuse3")]
