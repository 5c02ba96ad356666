"""The JSON keys that commands and benchmarks write, read from their source.

The scenario sees only what a small, healthy cluster and two benchmarks show.  This reaches the rest, but less exactly:
keys that a release wrote side by side must still be written by one module, whichever that is.  The benchmarks write
theirs from typed rows, so it is enough that one of their modules has each name.
"""

import ast
import re
from functools import cache

from tests.support.sources import python_files

WRITERS = {"cli", "bench"}
REPLACED = re.compile(r"contents|nfs_server|registers|resize|scale|snapshot|soak|sync|plot|drawing|predict")
"""The modules of the commands that have become jobs of ``compare``, of plots, and of the prediction."""
TAKING_KEYS = {"dict", "document", "print_json", "record"}
"""Functions whose keyword arguments become keys."""


def described(tree):
    """By place, the keys that a function writes there.  What stands outside functions is a table for looking up."""
    return {
        f"{path}:{node.lineno}:{node.col_offset}": keys
        for path, module in _modules(tree)
        if WRITERS.intersection(path.parts)
        for function in ast.walk(module)
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        for node in ast.walk(function)
        if (keys := _written_by(node))
    }


def breaks(old, tree):
    modules = [_written_in(file.read_text()) for file in python_files(tree)]
    of_benchmarks = set()
    for place, keys in old.items():
        if "/bench/" not in place:
            if lost := min((sorted(set(keys) - written) for written in modules), key=len):
                yield f"{place}: without {lost}"
        elif not REPLACED.search(place):
            of_benchmarks.update(keys)
    named = {name for path, module in _modules(tree) if "bench" in path.parts for name in _named_in(module)}
    yield from (f"bench: without {key}" for key in of_benchmarks - named)


def _named_in(module):
    """A benchmark's keys are the fields of its rows, or names such as "a.b" in a job's own figures."""
    for node in ast.walk(module):
        match node:
            case ast.Constant(value=str(text)) if "\n" not in text:
                yield from (text, *text.split("."))
            case ast.AnnAssign(target=ast.Name(id=name)) | ast.keyword(arg=str(name)):
                yield name


@cache
def _written_in(source):
    """The record of each release is compared with the same sources, which take seconds to go through."""
    return {key for node in ast.walk(ast.parse(source)) for key in _written_by(node)}


def _modules(tree):
    for file in python_files(tree):
        yield file.relative_to(tree), ast.parse(file.read_text())


def _written_by(node):
    match node:
        case ast.Dict(keys=given):
            return [key.value for key in given if isinstance(key, ast.Constant) and isinstance(key.value, str)]
        case ast.Subscript(slice=ast.Constant(value=str(key)), ctx=ast.Store()):
            return [key]
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)) if name in TAKING_KEYS:
            return [each.arg for each in node.keywords if each.arg]
    return []
