"""Helpers for argparse that both programs, gossipd and gossipctl, share.

Slow modules are imported where they are used, so that --help does not wait for them.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.subjects import GOSSIPCTL, GOSSIPD, Subject, command_names
from gossipd.system.folders import DATA_FOLDER_TEXT

if TYPE_CHECKING:
    from learner.job.settings import Job

PROGRAMS = ("gossipctl", "gossipd")
SHELLS = ("bash", "zsh", "fish")  # the shells for which argcomplete can complete commands
# The limit for standard input: twice the limit of an API request. The input may be a whole mail
# that contains a ticket, and a mail may have pictures.
MAX_INPUT_BYTES = 8 << 20
# Both programs have the command `data`, with different actions. This maps an action that was given
# to the wrong program to the right command.
MISPLACED = {
    "gossipctl data check": "gossipd data check",
    "gossipd data share": "gossipctl data share",
    "gossipd data agree": "gossipctl data agree",
}


class SuggestingParser(argparse.ArgumentParser):
    """Answers an unknown command with the nearest one, which may be the other program's."""

    _words: Sequence[str] = ()  # what this parser has been given

    def parse_known_args(self, args: Iterable[str] | None = None, namespace: Any = None) -> Any:
        self._words = list(sys.argv[1:] if args is None else args)
        return super().parse_known_args(self._words, namespace)

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        # argparse has no public hook for this. If a later Python drops this private method, users
        # get argparse's own message again.
        is_command = action.nargs == argparse.PARSER
        if is_command and action.choices is not None and value not in action.choices:
            message = _about_unknown(self.prog, value, self._words, list(action.choices))
            self.exit(2, f"{self.prog}: {message}\n")
        super()._check_value(action, value)


class SectionedParser(SuggestingParser):
    """A program's parser, whose help lists the commands in the sections of `subjects`."""

    subjects: Sequence[Subject] = GOSSIPD
    options_title = "options"

    def add_subparsers(self, **options: Any) -> Any:
        self._commands = super().add_subparsers(parser_class=SuggestingParser, **options)
        return self._commands

    def format_help(self) -> str:
        entries = self._commands._get_subactions()  # noqa: SLF001 (argparse has no public way)
        commands = {action.dest: action for action in entries}
        sections: dict[str, list[argparse.Action]] = {}
        for row in self.subjects:
            actions = [commands[name] for name in row.commands if name in commands]
            sections.setdefault(row.section, []).extend(actions)
        sections[self.options_title] = [action for action in self._actions if action.option_strings]
        formatter = self._get_formatter()
        formatter.add_usage("%(prog)s [OPTION ...] COMMAND ...", [], [])
        formatter.add_text(self.description)
        for title, actions in sections.items():
            formatter.start_section(title)
            formatter.add_arguments(actions)
            formatter.end_section()
        formatter.add_text(self.epilog)
        return formatter.format_help()


def _about_unknown(program: str, word: str, words: Sequence[str], declared: Collection[str]) -> str:
    """Return the error message for the unknown command `word`, with a suggestion.

    `words` are the typed arguments, and `declared` the parser's commands. `program` may include a
    command, as in "gossipctl job".
    """
    import difflib

    program_of: dict[str, str] = {}  # for each command, the program that has it
    if program in PROGRAMS:
        names = {"gossipd": command_names(GOSSIPD), "gossipctl": command_names(GOSSIPCTL)}
        for other in PROGRAMS:
            program_of |= dict.fromkeys(names[other], other)
        declared = names[program]  # the parser may have loaded only some of its commands
    program_of |= dict.fromkeys(declared, program)
    place = words.index(word) if word in words else 0
    later = words[place + 1 :]
    # In `gossipd --name alice start`, argparse takes "alice" for the command. Suggest
    # `gossipd start --name alice`: the real command and what follows it, then what came before it.
    is_flag_value = program == "gossipd" and place > 0 and words[place - 1].startswith("-")
    if is_flag_value and (command := next((other for other in later if other in program_of), None)):
        meant = [program_of[command], *later[later.index(command) :]]
        meant += words[: place + 1 + later.index(command)]
        return f"options follow the command; did you mean '{' '.join(meant)}'?"

    unknown = f"there is no command {word!r}"
    if meant_command := MISPLACED.get(f"{program} {word}"):
        return f"{unknown}; did you mean '{meant_command}'?"
    script = next((other for other in (word, *later[:1]) if other.endswith(".py")), None)
    # A script suggests `gossipd run`, unless the word is a typo, as in `gossipd lcoal train.py`.
    if script and (word == script or not difflib.get_close_matches(word, declared)):
        return f"{unknown}; did you mean 'gossipd run {script}'?"
    if nearest := difflib.get_close_matches(word, program_of, n=1):
        return f"{unknown}; did you mean '{program_of[nearest[0]]} {nearest[0]}'?"
    return f"{unknown}; '{program} --help' lists the commands"


def described(help: str, *examples: str) -> dict[str, Any]:
    """Build the keyword arguments of `add_parser`, so that --help shows a text and examples."""
    return {
        "help": help,
        "description": f"{help[0].upper()}{help[1:]}.",
        "formatter_class": argparse.RawDescriptionHelpFormatter,
        "epilog": "examples:\n" + "\n".join(f"  {example}" for example in examples),
    }


def add_data_dir(command: argparse.ArgumentParser) -> None:
    """Declare the flags that name a peer's data directory."""
    command.add_argument("--config", type=Path, help="the daemon's configuration file")
    command.add_argument("--data-dir", help=f"default: {DATA_FOLDER_TEXT}")


def data_dir_of(arguments: argparse.Namespace) -> Path:
    """Return the data directory that the flags of `add_data_dir` name. Raises SchemaError."""
    from daemon.config.loading import load_config

    flags = {} if arguments.data_dir is None else {"node.data_dir": arguments.data_dir}
    return load_config(arguments.config, flags=flags, environ=os.environ).data_dir


def job_of(path: Path, bases_dir: Path | None = None, *, has_script: bool = False) -> Job:
    """Read a job file. If the command names a script (`has_script`), the file need not name a
    model. Raises SchemaError, also if the file cannot be read."""
    from learner.job.reading import for_script, job_from_table, read_table
    from learner.schema import Problem, SchemaError

    try:
        table = for_script(read_table(path)) if has_script else read_table(path)
        if not table:
            warn_of_empty_job(path)
        return job_from_table(table, source=str(path), bases_dir=bases_dir)
    except OSError as error:
        raise SchemaError([Problem(str(path), "", f"cannot be read: {error}")]) from None


def warn_of_empty_job(path: Path) -> None:
    """Warn of a job file without settings. It is valid, but more likely it was not saved."""
    print(
        f"warning: {path} has no settings, so the job is the default one: a built-in model learns"
        ' sample digits. For a training script, write model.name = "script"',
        file=sys.stderr,
    )


def add_set_flag(command: argparse.ArgumentParser) -> None:
    """Declare the flag --set KEY=VALUE, which collects a script's config in a dictionary."""
    command.add_argument(
        "--set",
        action=_SetValue,
        default={},
        metavar="KEY=VALUE",
        help="a value for the script's gossipd.config, or for a Flower app's config; repeatable",
    )


class _SetValue(argparse.Action):
    def __call__(
        self, parser: argparse.ArgumentParser, namespace: argparse.Namespace, text: Any, *_: object
    ) -> None:
        from gossipd.script.runs.config_values import config_key, why_no_config

        name, equals, value = text.partition("=")
        key = config_key(name)
        if not equals:
            raise argparse.ArgumentError(self, f"{text!r} has no value; write KEY=VALUE: lr=0.03")
        if reason := why_no_config({key: value}):
            raise argparse.ArgumentError(self, reason)
        if key in namespace.set:
            raise argparse.ArgumentError(self, f"{key} is given twice; a run has one value for it")
        namespace.set = {**namespace.set, key: value}


class ShowVersion(argparse.Action):
    """Print the program's name and version, and exit. Unlike argparse's own action, this reads the
    version only when it is asked for, because reading it is slow.
    """

    def __init__(self, option_strings: Sequence[str], dest: str, **options: Any) -> None:
        super().__init__(option_strings, dest, nargs=0, help="print the version", **options)

    def __call__(self, parser: argparse.ArgumentParser, *_: object, **__: object) -> None:
        from daemon.version import VERSION

        print(f"{parser.prog} {VERSION}")
        parser.exit()


def is_completing() -> bool:
    """Whether a shell asks for completions."""
    return "_ARGCOMPLETE" in os.environ


def complete(parser: argparse.ArgumentParser) -> None:
    """Answer a shell that asks for completions, and exit; otherwise do nothing."""
    if is_completing():
        import argcomplete

        argcomplete.autocomplete(parser)


def shell_code(shell: str) -> str:
    """Return the shell code that turns on tab completion for both programs in one of SHELLS."""
    import argcomplete

    return str(argcomplete.shellcode(PROGRAMS, shell=shell))


def standard_input(advice: str) -> str:
    """Read all of standard input. Raises ControlError if it cannot be decoded or is too long;
    `advice` ends the message for the second case.
    """
    from gossipd.client import USAGE, ControlError
    from gossipd.inputs.limits import amount

    try:
        text = sys.stdin.read(MAX_INPUT_BYTES + 1)
    except UnicodeDecodeError as error:
        raise ControlError(USAGE, f"standard input is not in {error.encoding}") from None
    if len(text) > MAX_INPUT_BYTES:
        limit = f"more than {amount(MAX_INPUT_BYTES)}, which is the limit"
        raise ControlError(USAGE, f"standard input has {limit}; {advice}")
    return text
