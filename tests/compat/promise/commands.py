"""Command lines as entries by name, and whether every line that was valid still means the same."""

import argparse
import enum
import math
import re
import runpy
import typing
import warnings
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from unittest.mock import patch

import typer

TEXTS = ("0", "1", "2", "5", "6", "12", "21", "64", "1024", "100000", "0-5", "1,4")
"""Tried on options with a parser of their own, whose range is declared nowhere."""
MOUNT_VALUES = {
    bool: [""],
    int: ["=0", "=1", "=9999999"],
    float: ["=0", "=0.5", "=86400"],
    str: ["=9100", "=[::1]:9100"],
}
MOUNT_DEFAULTS = {"timeo": "qunfs.daemons.mount_options:TIMEO", "cache_mb": "qunfs.client.blocks.cache:DISK_BYTES"}
MOUNT_WORDS = (
    "rw exec atime hard defaults default_permissions _netdev nofail comment=a silent loud x-systemd.automount auto "
    "noauto user users nouser owner group suid nosuid dev nodev diratime nodiratime relatime norelatime strictatime "
    "noatime lazytime iversion mand nomand"
)
"""What mount(8) may hand on."""


def shown(pages):
    """The modules that the docs run with ``python -m``."""
    return sorted({module for page in pages for module in re.findall(r"python -m (qunfs\.[\w.]*\w)", page)})


def described(scripts, modules):
    """``scripts`` are the console scripts as pyproject.toml has them."""
    entries = {}
    for name, entry_point in scripts.items():
        assert callable(resolve_name(entry_point))
        app = getattr(import_module(entry_point.partition(":")[0]), "app", None)
        entries.update(of_typer(name, app or resolve_name("qunfs.cli.program:program")([])))
    for module in modules:
        entries.update(_of_argparse(module))
    return entries | dict(_mount_options(scripts))


def modules_in(entries):
    return [match[1] for name in entries if (match := re.fullmatch(r"python -m (\S+)", name))]


def of_typer(name, app):
    return dict(_of_command(name, typer.main.get_command(app), None))


def _of_command(name, command, parent):
    context = command.context_class(command, parent, name, **command.context_settings)
    declared = " ".join((command.help or "").partition("Exit codes:")[2].split())
    yield name, {"exits": sorted({int(code) for code in re.findall(r"(?:^|[,;.:)] )(\d+) ", declared)})}
    place = 0
    for each in command.get_params(context):
        if each.param_type_name == "argument":
            place += 1
            yield f"{name} #{place}", _of_parameter(each)
        elif not each.hidden:
            yield from ((f"{name} {flag}", _of_parameter(each)) for flag in (*each.opts, *each.secondary_opts))
    for word, below in getattr(command, "commands", {}).items():
        yield from _of_command(f"{name} {word}", below, context)


def _of_parameter(parameter):
    kind = parameter.type_descriptor.annotation
    parser = parameter.type_descriptor.parameter_info.parser
    while typing.get_origin(kind) is list:
        (kind,) = typing.get_args(kind)
    is_choice = isinstance(kind, enum.EnumType)
    return _entry(
        takes="nothing" if getattr(parameter, "is_flag", False) else _word_for(kind),
        required=parameter.required,
        many=parameter.multiple or parameter.nargs == -1,
        default=_plain(parameter.default),
        choices=[each.value for each in kind] if is_choice else None,
        min=getattr(parameter, "min", None),
        max=getattr(parameter, "max", None),
        accepts=[text for text in TEXTS if _accepts(parser, text)] if parser not in (None, Path) else None,
    )


def _of_argparse(module):
    class Parsing(BaseException):
        pass

    def stop(parser, *_):
        raise Parsing(parser)

    name = f"python -m {module}"
    try:
        with patch.object(argparse.ArgumentParser, "parse_args", stop), warnings.catch_warnings(action="ignore"):
            runpy.run_module(module, run_name="__main__")
    except ImportError:
        return
    except Parsing as parsing:
        actions = parsing.args[0]._actions
    yield name, {}
    arguments = [action for action in actions if not action.option_strings]
    for action in actions:
        entry = _entry(
            takes="nothing" if action.nargs == 0 else _word_for(action.type),
            required=action.required,
            many=action.nargs in ("+", "*") or isinstance(action, argparse._AppendAction),
            default=None if action.default is argparse.SUPPRESS else _plain(action.default),
            choices=action.choices and list(action.choices),
        )
        yield from ((f"{name} {flag}", entry) for flag in action.option_strings or [f"#{arguments.index(action) + 1}"])


def _mount_options(scripts):
    request = import_module("qunfs.daemons.mount_options")
    refusal = resolve_name("qunfs.protocol.model.errors:LocalError")
    words = [name + value for name, kind in request.OPTION_TYPES.items() for value in MOUNT_VALUES[kind]]
    for word in (*words, *MOUNT_WORDS.split()):
        try:
            yield f"-o {word}", {"means": request.typed_options(request.parse_options([word]))}
        except refusal:
            continue
    usual = resolve_name("qunfs.fuse_client.mount:MountOptions")()
    yield from ((f"-o {name}", {"default": getattr(usual, name)}) for name in ("attr_timeout", "entry_timeout"))
    for name, constant in MOUNT_DEFAULTS.items():
        if name in request.OPTION_TYPES:
            yield f"-o {name}", {"default": resolve_name(constant)}
    if "mount.qunfs" in scripts:
        yield from ((f"mount.qunfs -o {name}", {}) for name in import_module("qunfs.cli.mount_helper")._FLAGS)


def _entry(**facts):
    return {key: fact for key, fact in facts.items() if fact is not None and fact is not False}


def _word_for(kind):
    return {int: "integer", float: "number"}.get(kind, "text")


def _plain(value):
    if isinstance(value, list | tuple):
        return [_plain(each) for each in value]
    if value is None or isinstance(value, int | float):
        return value
    return re.sub(r"^qunfs:\d.*", "qunfs:VERSION", str(value))  # an image has the version of the program as its tag


def _accepts(parser, text):
    try:
        parser(text)
    except ValueError, typer.BadParameter:
        return False
    return True


def breaks(old, new):
    for name, was in old.items():
        if name in new:
            yield from (f"{name}: {fault}" for fault in _narrowed(was, new[name]))
        elif (command := name.rpartition(" ")[0]) in new or command not in old:  # Options go with their command.
            yield f"{name}: gone"
    for name, now in new.items():
        command = name.rpartition(" ")[0]
        if now.get("required") and name not in old and command in old:
            yield f"{name}: new and required"


def _narrowed(was, now):
    if was.get("takes") != now.get("takes") and (was["takes"], now["takes"]) != ("integer", "number"):
        yield f"took {was['takes']}, takes {now['takes']}"
    if now.get("required") and not was.get("required"):
        yield "required"
    if was.get("many") and not now.get("many"):
        yield "taken only once"
    for key in ("default", "means"):
        if not was.get("required") and was.get(key) != now.get(key):
            yield f"{key} {now.get(key)}, not {was.get(key)}"
    if now.get("min", -math.inf) > was.get("min", -math.inf):
        yield f"at least {now['min']}"
    if now.get("max", math.inf) < was.get("max", math.inf):
        yield f"at most {now['max']}"
    if "accepts" in now and "accepts" not in was and was.get("takes") in ("integer", "number"):
        least = was.get("min", -math.inf)
        most = was.get("max", math.inf)
        was = was | {"accepts": [text for text in TEXTS if text.isdecimal() and least <= int(text) <= most]}
    for key in ("choices", "accepts", "exits"):
        if key in now and key not in was:
            yield f"only {now[key]}"
        elif key in now and (lost := [each for each in was[key] if each not in now[key]]):
            yield f"{key} without {lost}"
