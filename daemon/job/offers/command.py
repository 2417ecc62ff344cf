"""Turns an owner's training command with the word {offer} into one that runs the offered script.

The script is confined like a model's code (`learner.sandbox.confinement`). It can read the paths
that the owner's command names, and `learner.code_reads`. It can write only its working folder. With
`learner.code = "ask-unconfined"`, it runs as the owner's own script would.

Rules kept here:
- the script's folder is written anew for each start, from the text with the approved hash. The
  sandbox cannot write there;
- each text has a working folder of its own, which stays. So a script finds its checkpoints after a
  restart, and no text can leave a file for another;
- until the sandbox is closed, nothing depends on the working folder, which an earlier start has
  written. `learner.sandbox.script` enters it only afterwards;
- no search path leads into the working folder, or a file there would run in place of a library.
"""

from __future__ import annotations

import json
import os
from dataclasses import asdict, dataclass
from pathlib import Path

from daemon.config.settings import Config
from daemon.job.offers.files import Offer
from gossipd.launch import python_arguments
from gossipd.script_path import script_path_variables
from gossipd.system import shell
from gossipd.system.files import remove_tree
from learner.sandbox import confinement, readable
from learner.sandbox.confinement import Reach

PLACEHOLDER = "{offer}"
READ_ONLY = 0o400
# The digits of a text's hash in its working folder's name. With 16, a leader could find two texts
# that share a folder.
FOLDER_DIGITS = 32
# Where libraries look for pretrained models, by the variable that says so. The script has another
# home, and reads these folders only if they are in `learner.code_reads`.
CACHES = {"HF_HUB_CACHE": "~/.cache/huggingface/hub", "TORCH_HOME": "~/.cache/torch"}
SEARCH_PATHS = ("PYTHONPATH", "LD_LIBRARY_PATH", "PATH")


def takes_offers(command: str) -> bool:
    """Whether an owner's training command runs the script that the leader offers."""
    return PLACEHOLDER in _words(command)


def can_be_confined(command: str) -> bool:
    """Whether a command starts Python itself. A launcher such as torchrun needs the network."""
    return shell.is_python(_words(command)[0])


def search_paths() -> dict[str, str]:
    """Return a confined script's search paths: the daemon's, without their relative entries.

    These mean the working folder. So does the empty entry that `X=$X:/code` leaves behind."""
    variables = {**os.environ, **script_path_variables()}
    return {
        name: os.pathsep.join(filter(os.path.isabs, variables[name].split(os.pathsep)))
        for name in SEARCH_PATHS
        if name in variables
    }


def _words(command: str) -> list[str]:
    try:
        return shell.split(command)
    except ValueError:  # the start of the command reports it
        return []


@dataclass(frozen=True, slots=True)
class OfferedCommand:
    """How this peer runs an offer. `reach` is None if the script is not confined."""

    words: tuple[str, ...]
    code_folder: Path
    working_folder: Path
    reach: Reach | None

    @classmethod
    def of(cls, config: Config, main: str, *, digest: str, is_confined: bool) -> OfferedCommand:
        """`main` is the script's path among the offered files, and `digest` is their hash."""
        code_folder = config.data_dir.absolute() / "offered" / "code"
        own_folder = Path(config.learner.script_dir).absolute()
        program, *flags = _words(config.learner.script)
        paths: list[str] = []
        if is_confined:
            for place, word in enumerate(flags):
                flags[place], path = _with_absolute_path(word, own_folder)
                paths += filter(None, [path])
        words = [str(code_folder / main) if w == PLACEHOLDER else w for w in (program, *flags)]
        if not is_confined:
            return cls(tuple(words), code_folder, own_folder, reach=None)
        working_folder = code_folder.with_name(f"work-{digest[:FOLDER_DIGITS]}")
        paths += (str(Path(path).expanduser().absolute()) for path in config.learner.code_reads)
        secrets = tuple(map(os.path.abspath, config.secrets))  # the script starts in another folder
        reach = Reach(
            read=(*paths, str(code_folder)),
            write=(str(working_folder),),
            secrets=secrets,
            variables=(*CACHES, *config.learner.code_variables),
        )
        return cls(tuple(words), code_folder, working_folder, reach)

    def readable_places(self) -> list[str]:
        """List for the owner what a confined script can read, besides software and its own text."""
        assert self.reach is not None
        modules = filter(os.path.isabs, readable.search_path())
        places = confinement.readable_places(self.reach, modules)
        return [place for place in places if place != str(self.code_folder)]

    def write(self, offer: Offer) -> None:
        """Create the two folders, and let the script's have exactly these files. Raises OSError."""
        if self.code_folder.exists():
            remove_tree(self.code_folder)
        for name, text in offer.files.items():
            file = self.code_folder / name
            file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            file.write_bytes(text.encode())
            file.chmod(READ_ONLY)
        if self.reach is not None:
            self.working_folder.mkdir(mode=0o700, exist_ok=True)

    def confined(self, variables: dict[str, str]) -> list[str]:
        """Return the command that closes the sandbox, and then runs `words` in it. The script gets
        these `variables`, which must have the `search_paths`, and of the daemon's only those that
        `reach` allows."""
        assert self.reach is not None
        caches = {
            name: os.environ.get(name) or os.path.expanduser(default)
            for name, default in CACHES.items()
        }
        variables = {**caches, "HF_HUB_OFFLINE": "1", **variables}
        program, *arguments = self.words
        sandbox = json.dumps({"reach": asdict(self.reach), "variables": variables})
        return [program, "-P", *python_arguments("learner.sandbox.script"), sandbox, *arguments]


def _with_absolute_path(word: str, folder: Path) -> tuple[str, str]:
    """If a word such as `scans` or `--data=scans` names an existing path, return the word with that
    path made absolute, and the path. Otherwise return the word and ''."""
    flag, equals, value = word.partition("=") if word.startswith("-") else ("", "", word)
    path = os.path.normpath(folder / os.path.expanduser(value))
    if not value or word == PLACEHOLDER or not os.path.exists(path):
        return word, ""
    return f"{flag}{equals}{path}", path
