"""Finds the files of an exported model's base. It imports no torch, so gossipctl can use it too.

A model's file may come from anybody. So it has only the base's pin, with a name on the Hugging Face
Hub, and never a path or a URL. Before a download, the user is told its size and licence.
"""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass
from pathlib import Path

from gossipd.bases.libraries import lacking
from gossipd.bases.pin import Base, BaseError
from gossipd.bases.storage import BASES, NotFound, find
from gossipd.client import data_dir_of
from gossipd.messages import ASK_OPERATOR, Message
from gossipd.system.output import write_or_drop


@dataclass(frozen=True, slots=True)
class Search:
    """A search for the files of one base.

    - `places`: the folders in which to look first;
    - `download`: whether the base may be downloaded from the hub.
    """

    base: Base
    places: tuple[Path, ...]
    download: bool

    @classmethod
    def of(
        cls,
        pinned: object,
        file: Path,
        folder: str | Path | None,
        *,
        download: bool,
        data_dir: str | Path | None = None,
    ) -> Search:
        """Prepare the search. Raises BaseError.

        `pinned` is the pin from the model's `file`. `folder` is a folder that the user has named
        for the base, and `data_dir` is the data directory of a peer on this machine.
        """
        try:
            base = Base.read(pinned)
        except BaseError as error:
            raise BaseError(f"{file} is damaged: {error}; export it again") from None
        user_folders = [Path(os.path.expanduser(folder))] if folder else []
        if user_folders and not os.path.isdir(user_folders[0]):
            raise BaseError(f"there is no folder {folder}, in which the base {base.name} should be")
        places = (*user_folders, file.parent, data_dir_of(data_dir) / BASES)
        return cls(base, tuple(place.absolute() for place in places), download)

    def folder(self, how: str) -> Path:
        """Find the base, check its files, and return their folder. Raises BaseError, OSError.

        `how` is the argument or option with which the user can name a folder. The error message
        shows it if the base is not found.
        """
        if missing := lacking(self.base):
            raise BaseError(missing)
        try:
            return find(self.base, self.places, self.download, say=_tell)
        except NotFound as error:
            message = Message(
                f"{error}, beside the model's file, or name it with {how}",
                page=f"the pretrained model {self.base.name} is missing: {ASK_OPERATOR} to get it",
            )
            raise NotFound(message) from None


def _tell(text: str) -> None:
    write_or_drop(sys.stderr, f"gossipd: {text}\n")
