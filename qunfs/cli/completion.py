"""``qunfs completion``: generate completion scripts for bash, zsh and fish.

The scripts are self-contained, so pressing Tab does not start Python.
"""

import re
from collections.abc import Iterator
from shlex import quote
from typing import Annotated, Final, Literal

import typer

from qunfs.cli.command_tree import CommandHelp, outline

Shell = Literal["bash", "zsh", "fish"]


def completion(shell: Annotated[Shell, typer.Argument(metavar="SHELL", help="The shell that will read it.")]) -> None:
    """Print a shell's completion script.

    The script makes the Tab key complete commands, options and their values.

    \b
    Example:
      source <(qunfs completion bash)
      qunfs completion fish > ~/.config/fish/completions/qunfs.fish

    Exit codes: 0 printed, 2 wrong usage.
    """
    print({"bash": _bash, "zsh": _zsh, "fish": _fish}[shell](outline()), end="")


def files(top: CommandHelp) -> dict[str, str]:
    """Return the completion scripts, keyed by installation path relative to a ``share`` directory."""
    return {
        "bash-completion/completions/qunfs": _bash(top),
        "zsh/site-functions/_qunfs": _zsh(top),
        "fish/vendor_completions.d/qunfs.fish": _fish(top),
    }


_BASH: Final = """\
_qunfs() {
    local command=qunfs current=$2 previous=$3 word words=
    [[ $previous == = ]] && previous=${COMP_WORDS[COMP_CWORD-2]}
    for word in "${COMP_WORDS[@]:1:COMP_CWORD-1}"; do
        case "$command $word" in %s) command+=" $word" ;; esac
    done
    case "$command/$previous/ $current" in
        %s
    esac
    mapfile -t COMPREPLY < <(compgen -W "$words" -- "$current")
}
complete -o default -F _qunfs qunfs
"""


def _bash(top: CommandHelp) -> str:
    cases = [
        f"{pattern}) words={quote(' '.join(words))} ;;" for each in top.walk() for pattern, words in _bash_cases(each)
    ]
    return _BASH % ("|".join(quote(each.path) for each in top.walk()), "\n        ".join(cases))


def _bash_cases(command: CommandHelp) -> Iterator[tuple[str, list[str]]]:
    """Yield bash ``case`` patterns, each with its completions.  With an empty list, bash completes file names.

    The script matches them against "COMMAND/PREVIOUS WORD/ CURRENT WORD".
    """
    path = quote(command.path)
    for option in command.options:
        if option.takes_value:
            yield "|".join(f"{path}/{name}/*" for name in option.names), option.choices
    yield f"{path}/*'/ -'*", [name for option in command.options for name in option.names]
    yield f"{path}/*", [each.name for each in command.commands] + command.choices


_ZSH: Final = """\
#compdef qunfs
_qunfs() {
    local command=qunfs
    while (( CURRENT > 2 )); do
        case "$command $words[2]" in
            %s) command+=" $words[2]"; shift words; (( CURRENT-- )) ;;
            *) break ;;
        esac
    done
    case $command in
        %s
    esac
}
if [[ $zsh_eval_context[-1] == loadautofunc ]]; then _qunfs "$@"; else compdef _qunfs qunfs; fi
"""


def _zsh(top: CommandHelp) -> str:
    cases = [f"{quote(each.path)}) _arguments -S : {' '.join(map(quote, _zsh_specs(each)))} ;;" for each in top.walk()]
    return _ZSH % ("|".join(quote(each.path) for each in top.walk()), "\n        ".join(cases))


def _zsh_specs(command: CommandHelp) -> Iterator[str]:
    for option in command.options:
        text = re.sub(r"[][\\:]", r"\\\g<0>", option.summary)
        for name in option.names:
            if option.takes_value:
                yield f"*{name}{'=' if name.startswith('--') else '+'}[{text}]:value:{_zsh_action(option.choices)}"
            else:
                yield f"{name}[{text}]"
    if command.commands:
        described = [re.sub(r"[^\w-]", r"\\\g<0>", f"{each.name}:{each.summary}") for each in command.commands]
        yield f":command:(({' '.join(described)}))"
    for argument in command.arguments:
        yield f"{'*' if argument is command.arguments[-1] else ''}:argument:{_zsh_action(argument.choices)}"


def _zsh_action(choices: list[str]) -> str:
    return f"({' '.join(choices)})" if choices else "_files"


_FISH: Final = """\
function __qunfs_at
    set -l found qunfs
    for word in (commandline -opc)[2..]
        contains -- "$found $word" %s; and set found "$found $word"
    end
    test "$found" = "$argv"
end
%s
"""


def _fish(top: CommandHelp) -> str:
    lines = [
        f"complete -c qunfs -n '__qunfs_at {each.path}' {rule}" for each in top.walk() for rule in _fish_rules(each)
    ]
    return _FISH % (" ".join(_fish_quoted(each.path) for each in top.walk()), "\n".join(lines))


def _fish_rules(command: CommandHelp) -> Iterator[str]:
    for each in command.commands:
        yield f"-f -a {each.name} -d {_fish_quoted(each.summary)}"
    if command.choices:
        yield f"-a {_fish_quoted(' '.join(command.choices))}"
    for option in command.options:
        words = [f"-l {name[2:]}" if name.startswith("--") else f"-s {name[1:]}" for name in option.names]
        if option.takes_value:
            words.append(f"-x -a {_fish_quoted(' '.join(option.choices))}" if option.choices else "-r")
        yield f"{' '.join(words)} -d {_fish_quoted(option.summary)}"


def _fish_quoted(text: str) -> str:
    """Quote a string for fish, which unlike other shells interprets backslashes within single quotes."""
    return "'" + re.sub(r"['\\]", r"\\\g<0>", text) + "'"
