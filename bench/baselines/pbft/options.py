"""Convert between PBFT's :class:`Tuning` parameters and command-line options."""

import argparse
import dataclasses

from qunfs.bench.baselines.pbft.core.tuning import DEFAULT_TUNING, Tuning


def add_tuning(parser: argparse.ArgumentParser) -> None:
    """Add an option for each :class:`Tuning` field to the parser, such as --commit-delay-s."""
    group = parser.add_argument_group("tuning", "PBFT parameters; the defaults are the fastest settings found")
    for field in dataclasses.fields(Tuning):
        default = getattr(DEFAULT_TUNING, field.name)
        name = "--" + field.name.replace("_", "-")
        if isinstance(default, bool):
            group.add_argument(name, action=argparse.BooleanOptionalAction, default=default, help=f"default {default}")
        else:
            group.add_argument(name, type=type(default), default=default, metavar="N", help=f"default {default}")


def tuning_of(options: argparse.Namespace) -> Tuning:
    """Build a :class:`Tuning` from parsed command-line options."""
    return Tuning(**{field.name: getattr(options, field.name) for field in dataclasses.fields(Tuning)})


def arguments_of(tuning: Tuning) -> list[str]:
    """Return the command-line arguments that reproduce ``tuning``."""
    arguments: list[str] = []
    for field in dataclasses.fields(Tuning):
        value = getattr(tuning, field.name)
        name = field.name.replace("_", "-")
        if isinstance(value, bool):
            arguments.append(f"--{name}" if value else f"--no-{name}")
        else:
            arguments += [f"--{name}", str(value)]
    return arguments
