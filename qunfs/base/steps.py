"""A *remedy*, the advice in an error message or a health report, as a list of steps.

Code that inspects or changes a remedy looks at each step's action, a :class:`Do`, and never at the wording.
:func:`text_of` turns the steps into text only when they are to be shown.
"""

# ruff: noqa: PIE796 - Do gives each member a value of its own

from collections.abc import Iterable
from enum import Enum
from pathlib import Path
from typing import NamedTuple

from qunfs.base.formatting import quoted


class Do(Enum):
    """The action of a step: its command, if it has one, and whether a confined client may take it.

    The command is a template that :func:`text_of` fills in.  A *confined* client is one that is restricted to a volume.
    It may take only the actions whose second value, ``is_for_anyone``, is True.
    """

    OTHER = "", True
    """Something that is always safe and has no command, or only an explanation."""
    MOUNT_DISK = "", True
    GIVE_UP_DISK = "{argument}", True
    GIVE_UP_FOLDER = "qunfs handover {argument} {directory} --give-up", True
    ACCEPT = "qunfs accept {directory} {argument}", True
    MOUNT = "qunfs mount {directory} {argument}", True
    UNMOUNT = "{argument}", True
    RESUME = "kill -CONT {argument}", True
    KILL = "kill -9 {argument}; sleep 1", True
    SHOW_USAGE = "du -ahx {argument} | sort -h | tail", True
    UP = "qunfs up {directory}"
    ACCEPT_LOSS = "qunfs up {directory} --accept-loss"
    STOP_AND_ACCEPT_LOSS = "qunfs down {directory} && qunfs up {directory} --accept-loss"
    ACCEPT_LOST_NAMESPACE = "qunfs accept-loss {directory}"
    REBUILD = "qunfs rebuild {directory} --server {server}"
    FROM_NOTHING = "qunfs rebuild {directory} --server {server} --from-nothing"
    REPLACE = "qunfs server replace {directory} {server}"
    STOP_DRILL = "qunfs drill {directory} stop --server {server}"
    READ_HELP = "qunfs {argument} --help"
    DUMP = "qunfs dump {directory} {dump}"
    SALVAGE = "qunfs dump {directory} {dump} --salvage"
    STOP_AND_SALVAGE = "qunfs down {directory} && qunfs dump {directory} {dump} --salvage"
    FSCK = "qunfs fsck {directory}"
    SCRUB = "qunfs contents scrub {directory} {argument}"
    GC = "qunfs contents gc {directory}"
    UPKEEP = "qunfs upkeep {directory}"
    TAKE_SNAPSHOT = "qunfs snapshot take {directory}"
    DROP_SNAPSHOTS = "qunfs snapshot drop {directory} --before TIME"
    SCHEDULE_SNAPSHOTS = "qunfs snapshot schedule {directory} {argument}"
    SET_QUOTA = "qunfs client quota"
    REMOVE_CLIENT = "qunfs client remove {directory} {argument}"
    PROPOSE = "qunfs propose {directory}"
    RELOAD = "qunfs reload {directory}"
    RESIZE = "qunfs resize {directory}"
    UPGRADE = "qunfs upgrade {directory}"
    CONTINUE_UPGRADE = ""

    command: str
    is_for_anyone: bool

    def __new__(cls, command: str, is_for_anyone: bool = False) -> Do:
        """Give each action its own value, since those with the same command would be aliases."""
        action = object.__new__(cls)
        action._value_ = len(cls.__members__)
        action.command = command
        action.is_for_anyone = is_for_anyone
        return action


class Step(NamedTuple):
    """One clause of a remedy.  ``words`` and ``after`` surround the command, and ``joint`` precedes the clause."""

    action: Do
    words: str = ""
    condition: str = ""
    """When to take the step.  Only the operator can tell."""
    server: int | None = None
    argument: str = ""
    after: str = ""
    joint: str = "; "


Steps = tuple[Step, ...]
OR = ", or "


class Remedy(str):
    """The text of a remedy as a ``str`` that also carries its steps, for interfaces that pass only strings."""

    steps: Steps = ()


def note(words: str, condition: str = "") -> Step:
    """Return a step that has only words, and no command."""
    return Step(Do.OTHER, words, condition)


def actions_of(steps: Iterable[Step]) -> set[Do]:
    """Return what a remedy tells the operator to do."""
    return {step.action for step in steps}


def without_admin(steps: Steps) -> Steps:
    """Return a remedy for a confined client.  It ends at the first step that needs an admin."""
    for at, step in enumerate(steps):
        if not step.action.is_for_anyone:
            return (*steps[:at], Step(Do.OTHER, "ask an admin", joint=step.joint))
    return steps


def text_of(steps: Steps, directory: Path | str = "DIR", dump: str = "FILE") -> str:
    """Return the text of a remedy for the cluster in ``directory``.  ``dump`` names the file that a dump writes."""
    text = ""
    where = quoted(directory)
    for step in steps:
        server = "I" if step.server is None else step.server
        command = step.action.command.format(directory=where, server=server, argument=step.argument, dump=dump)
        condition = step.condition and f"if {step.condition}{',' if step.words else ':'}"
        clause = " ".join(filter(None, (condition, step.words, command.rstrip()))) + step.after
        text += step.joint + clause if text else clause
    return text


def remedy_of(*steps: Step, directory: Path | str = "DIR") -> Remedy:
    """Return the text of a remedy together with its steps."""
    remedy = Remedy(text_of(steps, directory))
    remedy.steps = steps
    return remedy
