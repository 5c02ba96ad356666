"""Fill in this package's templates, in which ``@NAME@`` is a placeholder, and write the results."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.protocol.model.errors import LocalError

FOLDER: Final = Path(__file__).parent


@dataclass(frozen=True, slots=True)
class Deployment:
    """Generated files (a map from name to text), and the steps that the operator must take with them."""

    files: dict[str, str]
    steps: list[str]


def filled(template: str, /, **values: object) -> str:
    """Return a template's text, with each ``@NAME@`` replaced by the value of the argument ``name``."""
    text = (FOLDER / template).read_text("utf-8")
    return re.sub(r"@([A-Z_]+)@", lambda found: str(values[found[1].lower()]).rstrip("\n"), text)


def write(files: dict[str, str], folder: Path, force: bool) -> None:
    """Write files to a directory.

    Without ``force``, raise LocalError before writing anything if an existing file differs, since it may have been
    edited.
    """
    wanted = {folder / name: text.encode() for name, text in files.items()}
    try:
        for path, content in wanted.items():
            if not force and lookups.exists(path) and path.read_bytes() != content:
                raise LocalError(f"{path}: exists and differs; replace it with --force, or choose another --output")
        folder.mkdir(parents=True, exist_ok=True)
        for path, content in wanted.items():
            path.write_bytes(content)
    except OSError as error:
        raise LocalError(f"{error.filename or folder}: {error.strerror}; choose another --output") from error
