"""List the differences between two versions of cluster.toml.

The files are compared key by key, in the canonical form from :func:`text_of`.  A new setting is therefore reported
without any code here, while changes to comments and spelling are ignored.
"""

import tomllib
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from qunfs.base.formatting import named, timestamp_text
from qunfs.cluster.file import text_of
from qunfs.cluster.model import Cluster
from qunfs.cluster.snapshots import NO_SNAPSHOTS
from qunfs.cluster.times import TIME_KEYS

_KEY_MATERIAL: Final = ("certificate", "mac_public", "key_fingerprint")
"""Keys whose values are left out of reports.  They are public, but mean nothing to a reader."""

_Table = dict[str, Any]


def changes(old: Cluster, new: Cluster, *, brief: bool = False) -> list[str]:
    """Return every change, as phrases that complete "the new file ...".  Orders to drop snapshots come first.

    ``brief`` leaves out the settings of added servers and clients, ``history`` and ``retired_index``.
    """
    before = _settings(old)
    after = _settings(new)
    if brief:
        before["retired_index"] = after["retired_index"]
    phrases = [*_drops(old, new), *_compare("", before, after, brief)]
    if _order(old, new) != _order(new, old):
        phrases.append("reorders the clients, of which a machine uses its first by default")
    lost_versions = sorted({version for version, _ in set(old.history) - set(new.history)})
    if lost_versions and not brief:
        phrases.append(f"lacks {named('version', lost_versions)} of the history")
    return list(dict.fromkeys(phrases))


def _order(cluster: Cluster, other: Cluster) -> list[str]:
    """Return the names of the clients that both files have, in the order of the first."""
    shared = {client.name for client in other.clients}
    return [client.name for client in cluster.clients if client.name in shared]


def summary(cluster: Cluster) -> list[str]:
    """Return every setting of a file that has no predecessor here, as phrases like those of :func:`changes`."""
    phrases = list(_drops(replace(cluster, snapshots=NO_SNAPSHOTS), cluster))
    for key, value in _with_members(_settings(cluster)).items():
        if isinstance(value, dict):
            phrases += _added(key, value, brief=False) if value else ()
        elif key not in _KEY_MATERIAL:
            phrases.append(f"has {key} {_shown(value)}")
    return phrases


def _settings(cluster: Cluster) -> _Table:
    """Return the cluster's settings as TOML tables, including the defaults that the file omits."""
    cluster = cluster.sets()[0]
    top = tomllib.loads(text_of(cluster))
    for key in ("version", "history", "times"):
        top.pop(key, None)
    top.setdefault("contents", "local")
    top.setdefault("snapshots", {}).pop("drops", None)
    top |= {key: getattr(cluster, key) for key in ("protocol", "server_set", "local_sockets", "retired_index")}
    return top | {key: cluster.times.text_of(key) for key in TIME_KEYS}


def _drops(old: Cluster, new: Cluster) -> Iterator[str]:
    """Yield a phrase for each order to drop snapshots that was added or removed."""
    for verb, one, other in (("drops", new, old), ("no longer has the order to drop", old, new)):
        for drop in sorted(set(one.snapshots.drops) - set(other.snapshots.drops)):
            side = "before" if drop.clocks_ns else "since"
            yield f"{verb} all snapshots taken {side} {timestamp_text(drop.time_s * 10**9)}"


def _compare(owner: str, old: _Table, new: _Table, brief: bool) -> Iterator[str]:
    """Yield a phrase for each difference between two tables.  ``owner`` names the table, such as "server 0"."""
    old = _with_members(old)
    new = _with_members(new)
    for key in new | old:
        was = old.get(key)
        now = new.get(key)
        name = f"{owner} {key}".strip()
        if was == now:
            continue
        if isinstance(was, dict) and isinstance(now, dict):
            yield from _compare(name, was, now, brief)
        elif isinstance(now, dict):
            yield from _added(name, now, brief)
        elif isinstance(was, dict):
            yield "has no resize under way" if name == "resize" else f"lacks {name}"
        else:
            yield _changed_value(owner, key, was, now)


def _changed_value(owner: str, key: str, was: object, now: object) -> str:
    """Return the phrase for a setting that is no table.  Those whose names do not show their effect get their own."""
    if key in _KEY_MATERIAL:
        return f"has other keys for {owner or 'replicated contents'}"
    if key == "volume":
        if now:
            return f"confines {owner} to volume {now}"
        return f"lets {owner} out of its volume, to reach all files"
    if key == "loss_accepted_in":
        if now:
            return "gives up the files that all replicas have lost"
        return "no longer accepts the replicas' loss"
    if key == "loads_objects":
        if now:
            return "lets admin clients give unused objects any state"
        return "ends the loading of objects"
    if key == "replacement":
        return f"replaces {owner}, whose data is then not used"
    subject = f"gives {owner}" if owner else "has"
    return f"{subject} {key} {_shown(now)} instead of {_shown(was)}"


def _added(name: str, table: _Table, brief: bool) -> Iterator[str]:
    """Yield the phrases that describe a newly added table."""
    if name == "resize":
        phrase = "begins a resize"
    elif name.startswith("client"):
        phrase = f"lets in {name}"
    else:
        phrase = f"adds {name}"
    if brief:
        yield phrase
        return
    table = {key: value for key, value in _with_members(table).items() if key not in ("name", *_KEY_MATERIAL)}
    settings = [f"{key} {_shown(value)}" for key, value in table.items() if not isinstance(value, dict)]
    yield f"{phrase} with {', '.join(settings)}"
    for key, value in table.items():
        if isinstance(value, dict):
            yield from _added(f"{name} {key}", value, brief)


def _with_members(table: _Table) -> _Table:
    """Replace each array of tables by its members, under keys such as "client ann" and "server 0"."""
    result: _Table = {}
    for key, value in table.items():
        if isinstance(value, list) and value and isinstance(value[0], dict):
            result |= {f"{key} {member.get('name', place)}": member for place, member in enumerate(value)}
        else:
            result[key] = f"0o{value:o}" if key == "mode" else value
    return result


def _shown(value: object) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(_shown, value))}]"
    return value if isinstance(value, str) else str(value).lower()
