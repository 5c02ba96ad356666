"""Turn ``--job NAME:FIELD=VALUE,...`` into a job."""

import re
from dataclasses import fields
from pkgutil import resolve_name
from textwrap import fill
from typing import Any

import typer
lazy import msgspec

lazy from qunfs.bench.jobs.catalog import JOBS
lazy from qunfs.bench.measure.job import Job


def job_of(text: str) -> Job:
    """Return the job that the option describes.  For "help", list the jobs and exit.  Raises typer.BadParameter."""
    name, _, settings = text.partition(":")
    if name not in JOBS:
        typer.echo("\n".join(map(_described, sorted(JOBS))), err=name != "help")
        raise typer.Exit if name == "help" else typer.BadParameter(f"--job {name}: name one of the jobs above")
    kind = resolve_name(JOBS[name])
    known = _defaults(kind)
    values: dict[str, str] = {}
    for setting in filter(None, re.split(r",(?=[\w-]+=)", settings)):  # A value may contain commas.
        key, equals, value = setting.partition("=")
        key = key.replace("-", "_")
        if not equals or key not in known or key in values:
            raise typer.BadParameter(f"--job {text}: give each field once, as FIELD=VALUE, of: {', '.join(known)}")
        values[key] = value
    try:
        job: Job = msgspec.convert(values, kind, strict=False)
    except msgspec.ValidationError as error:
        raise typer.BadParameter(f"--job {text}: {error}; see --job help") from None
    return job


def _defaults(kind: Any) -> dict[str, object]:
    return {field.name: field.default for field in fields(kind) if field.init and not field.name.startswith("_")}


def _described(name: str) -> str:
    kind = resolve_name(JOBS[name])
    defaults = ", ".join(f"{key}={value}" for key, value in _defaults(kind).items())
    lines = [f"{name}: {kind.__doc__.splitlines()[0]}", f"    {defaults}"]
    return "\n".join(fill(line, 80, subsequent_indent="    ") for line in lines if line.strip())
