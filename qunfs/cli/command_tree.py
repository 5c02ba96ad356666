"""Extract every command's ``--help`` as plain data, for generating man pages and shell completions."""

import inspect
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import typer

from qunfs.cli.program import program


@dataclass(frozen=True)
class ParameterHelp:
    """The help of one command-line option or argument."""

    names: list[str]
    heading: str
    """The parameter as ``--help`` lists it, such as ``--client NAME``."""
    text: str
    takes_value: bool
    choices: list[str]

    @property
    def summary(self) -> str:
        return _first_sentence(self.text)


@dataclass(frozen=True)
class CommandHelp:
    """The help of one command or command group."""

    path: str
    """The full command name, such as ``qunfs client add``."""
    usage: str
    text: str
    arguments: list[ParameterHelp]
    options: list[ParameterHelp]
    commands: list[CommandHelp]

    @property
    def name(self) -> str:
        return self.path.split()[-1]

    @property
    def summary(self) -> str:
        return _first_sentence(self.text)

    @property
    def choices(self) -> list[str]:
        """The values of all positional arguments that have a fixed set of choices."""
        return [choice for argument in self.arguments for choice in argument.choices]

    def walk(self) -> Iterator[CommandHelp]:
        """Yield this command and, recursively, all its subcommands."""
        yield self
        for command in self.commands:
            yield from command.walk()


def outline(app: typer.Typer | None = None, name: str = "qunfs") -> CommandHelp:
    """Return the tree of visible commands of ``app``, which defaults to the ``qunfs`` program."""
    return _command(typer.main.get_command(app or program([])), [name], None)


def _command(command: Any, words: list[str], parent: Any) -> CommandHelp:
    context = command.context_class(command, parent, words[-1], **command.context_settings)
    shown = [each for each in command.get_params(context) if each.get_help_record(context)]
    below = getattr(command, "commands", {})
    return CommandHelp(
        path=" ".join(words),
        usage=" ".join(command.collect_usage_pieces(context)),
        # Click hides the part of a docstring that follows a form feed.
        text=inspect.cleandoc(command.help or "").partition("\f")[0],
        arguments=[_parameter(each, context) for each in shown if each.param_type_name == "argument"],
        options=[_parameter(each, context) for each in shown if each.param_type_name == "option"],
        commands=[_command(each, [*words, name], context) for name, each in below.items() if not each.hidden],
    )


def _parameter(parameter: Any, context: Any) -> ParameterHelp:
    heading, text = parameter.get_help_record(context)
    return ParameterHelp(
        names=sorted([*parameter.opts, *parameter.secondary_opts]),
        heading=heading,
        text=text,
        takes_value=parameter.param_type_name == "argument" or not (parameter.is_flag or parameter.count),
        choices=[item.value for item in parameter.shell_complete(context, "") if item.value],
    )


def _first_sentence(text: str) -> str:
    return " ".join(text.partition("\n\n")[0].split()).partition(". ")[0].removesuffix(".")
