"""Python objects as lines of text, and whether every use that one line allowed still means the same under another."""

import ast
import dataclasses
import dis
import enum
import inspect
from inspect import Parameter
from itertools import pairwise

BY_PLACE = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
BY_NAME = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
SPECIAL = {
    f"__{name}__"
    for name in ("call", "enter", "exit", "aenter", "aexit", "iter", "aiter", "len", "getitem", "contains")
}
OURS = ("qunfs", "tests")


class Source(str):
    """A default as it is written."""

    __repr__ = str.__str__


def written(value):
    """The same text in every process; ``...`` for a value that has none."""
    if isinstance(value, enum.Enum):
        return f"{type(value).__name__}.{value.name}" if value.name else f"{type(value).__name__}({value.value})"
    if isinstance(value, set | frozenset):
        return f"set([{', '.join(sorted(map(written, value)))}])"
    if hasattr(value, "_field_defaults"):  # a field that is added with a default changes nothing
        given = [
            f"{key}={written(each)}"
            for key, each in value._asdict().items()
            if each != value._field_defaults.get(key, ...)
        ]
        return f"{type(value).__name__}({', '.join(given)})"
    try:
        return ast.unparse(ast.parse(repr(value), mode="eval"))
    except SyntaxError:
        return "..."


def parameters_of(function):
    try:
        found = inspect.signature(function).parameters.values()
    except ValueError:  # as for an exception without an __init__ of its own
        return "(*args)"
    bare = [
        each.replace(
            annotation=each.empty, default=each.empty if each.default is each.empty else Source(written(each.default))
        )
        for each in found
    ]
    return str(inspect.Signature(bare))


def kind_of(function):
    """How the result is had: ``await``, ``async with`` or ``async for``, or just so."""
    if inspect.iscoroutinefunction(function):
        return "async def"
    return "async generator" if inspect.isasyncgenfunction(inspect.unwrap(function)) else "def"


def describe(name, thing):
    """A line for the thing, and if it is a class of ours, or an instance, one for each public member."""
    if inspect.isclass(thing):
        return dict(_class_lines(name, thing))
    if inspect.isroutine(thing):
        return {name: kind_of(thing) + parameters_of(thing)}
    if isinstance(thing, int | str | bytes) and not name.endswith("__version__"):
        return {name: f"= {written(thing)}"}
    return {name: "module" if inspect.ismodule(thing) else "value", **dict(_member_lines(name, type(thing)))}


def _class_lines(name, cls):
    if issubclass(cls, enum.Enum):
        yield name, "enum"
        yield from ((f"{name}.{key}", f"= {written(each.value)}") for key, each in cls.__members__.items())
    else:
        yield name, "class" + parameters_of(cls)
    if issubclass(cls, BaseException):
        yield from ((f"{name} is {base.__name__}", "base") for base in cls.__mro__[1:-2])
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        yield f"{name} unpacks to", ", ".join(cls._fields)
    yield from _member_lines(name, cls)


def _member_lines(name, cls):
    fields = [field.name for field in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else []
    ours = [base for base in cls.__mro__ if base.__module__.partition(".")[0] in OURS]
    members = {member for base in ours for member in vars(base)}.union(fields, *map(_set_by_init, ours))
    for member in sorted(members - set(getattr(cls, "__members__", ()))):
        if member[0] != "_" or member in SPECIAL:
            found = inspect.getattr_static(cls, member, None)
            if inspect.isfunction(found) or isinstance(found, classmethod | staticmethod):
                bound = found.__get__(object(), cls)
                yield f"{name}.{member}", kind_of(bound) + parameters_of(bound)
            else:
                yield f"{name}.{member}", "value"


def _set_by_init(cls):
    code = getattr(inspect.unwrap(vars(cls).get("__init__")), "__code__", None)
    steps = list(dis.get_instructions(code)) if code else []
    return {b.argval for a, b in pairwise(steps) if b.opname == "STORE_ATTR" and _ends_with_self(a.argval)}


def _ends_with_self(loaded):
    """From Python 3.13 on, one instruction may load two variables."""
    return (loaded[-1:] if isinstance(loaded, tuple) else (loaded,)) == ("self",)


def _parse(parameters):
    arguments = ast.parse(f"def f{parameters}: pass").body[0].args
    placed = [(each, Parameter.POSITIONAL_ONLY) for each in arguments.posonlyargs]
    placed += [(each, Parameter.POSITIONAL_OR_KEYWORD) for each in arguments.args]
    defaults = [None] * (len(placed) - len(arguments.defaults)) + arguments.defaults + arguments.kw_defaults
    named = [(each, Parameter.KEYWORD_ONLY) for each in arguments.kwonlyargs]
    found = [
        Parameter(each.arg, kind, default=Parameter.empty if default is None else ast.unparse(default))
        for (each, kind), default in zip(placed + named, defaults, strict=True)
    ]
    return found, arguments.vararg is not None, arguments.kwarg is not None


def _unbound(old, new):
    (before, any_before, named_before) = _parse(old)
    (after, any_after, named_after) = _parse(new)
    if (any_before and not any_after) or (named_before and not named_after):
        yield "takes no further arguments any more"
    by_name = {each.name: each for each in after if each.kind in BY_NAME}
    placed = [each for each in after if each.kind in BY_PLACE]
    matched = set()
    for place, was in enumerate(before):
        now = by_name.get(was.name) if was.kind in BY_NAME else next(iter(placed[place:]), None)
        if now is None:
            yield f"{was.name} is gone"
            continue
        matched.add(now.name)
        if was.kind in BY_PLACE and placed[place : place + 1] != [now]:
            yield f"{was.name} has moved"
        if was.default is not was.empty and now.default != was.default:
            yield f"{was.name} has lost its default" if now.default is now.empty else f"{was.name} has another default"
    for now in after:
        if now.name not in matched and now.default is now.empty:
            yield f"{now.name} is new and required"
        elif now.name not in matched and any_before and now.kind in BY_PLACE:
            yield f"{now.name} takes one of the further arguments"


def breaks(old, new):
    """What ``old`` promises and ``new`` does not keep; both are lines by their names."""
    for name, was in old.items():
        now = new.get(name)
        if now is None:
            yield f"{name}: gone"
        elif now != was and not (was == "value" and now.startswith("class")):  # Its constructor is no promise.
            (kind_was, opened, rest_was) = was.partition("(")
            (kind_now, _, rest_now) = now.partition("(")
            if opened and kind_was == kind_now and kind_was[0] != "=":
                yield from (f"{name}: {fault}" for fault in _unbound(f"({rest_was}", f"({rest_now}"))
            else:
                yield f"{name}: was {was}, is {now}"
