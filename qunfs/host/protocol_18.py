"""Find the daemons of protocol 18, which run beside this release's during an upgrade, and lock no record.

Such a daemon has a pid file.  It runs if that process has a certain file open, which no other process of the cluster
keeps open.  Its replicas spread their record over three files, whose keys are those of today's record.
"""

import os
from contextlib import suppress
from copy import replace
from pathlib import Path
from typing import Any

from qunfs.base import records
from qunfs.base.open_files import open_files
from qunfs.base.own_code import arguments_of, module_words
from qunfs.base.paths import read_small
from qunfs.host.daemon_records import Daemon, Record


def runs(pid: int, kept_open: Path, source: Path) -> bool:
    """Return whether a process that the file ``source`` names has ``kept_open`` open.

    Another user's open files are hidden.  Such a process counts if its user owns ``source``.
    """
    if not arguments_of(pid):  # It is gone, or a zombie.
        return False
    with suppress(OSError):
        if not os.access(f"/proc/{pid}/fd", os.R_OK, effective_ids=True):
            return os.stat(f"/proc/{pid}").st_uid == source.stat().st_uid
    return os.path.realpath(kept_open) in (target for _, target in open_files(pid))


def daemon(found: Daemon, kept_open: Path) -> Daemon:
    """Return ``found``, or the daemon of protocol 18 that runs in its place and has ``kept_open`` open."""
    pid_file = found.state.path.with_suffix(".pid")
    if found.pid is None:
        with suppress(OSError, ValueError):
            pid = int(read_small(pid_file))
            if pid != found.record.pid and runs(pid, kept_open, pid_file):
                record = replace(found.record, launch=tuple(module_words(arguments_of(pid))))
                return Daemon(found.state._replace(pid=pid, is_listening=True), record)
    return found


def replica(found: Daemon) -> Daemon:
    """Return ``found``, or what is known of the replica if its last process left the three files."""
    life, options = _files_beside(found.state.path)
    if found.pid is not None or not (os.path.exists(life) or os.path.exists(options)):
        return found
    old = daemon(Daemon(found.state, Record()), life)
    fields: dict[str, Any] = {}
    stacks = b""
    written_at = 0.0
    for path in (found.state.path, options, life):
        with suppress(OSError, records.BadRecord):
            line, _, stacks = read_small(path).partition(b"\n")
            fields |= records.load(dict[str, Any], line)
            written_at = max(written_at, path.stat().st_mtime)
    with suppress(records.BadRecord):
        record = replace(records.convert(Record, fields), launch=old.record.launch)
        is_listening = old.pid == found.record.pid  # It writes the first of those files once it listens.
        return Daemon(old.state._replace(is_listening=is_listening, rest=stacks, written_at=written_at), record)
    return old


def forget_replica(path: Path) -> None:
    """Delete the files of protocol 18 beside a replica's record, which has replaced them."""
    spare = path.with_name(f".{path.stem}.pid.spare")
    given_up = path.with_name(f"{path.stem.replace('server-', 'blocks-')}.dead")
    for old in (*_files_beside(path), spare, given_up):
        with suppress(OSError):
            old.unlink()


def _files_beside(path: Path) -> tuple[Path, Path]:
    return path.with_suffix(".life"), path.with_name(path.name.replace("server-", "options-"))
