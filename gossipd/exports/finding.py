"""Find the *base*, the pretrained encoder that an exported model names. No torch, so gossipctl can
do it, too.

A model's file may come from anybody. It gives hashes and a name on the hub, never a path or an
address; and a download is announced, with its size and licence.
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


@dataclass(frozen=True, slots=True)
class Search:
    """A `base`, the `places` where it may be, and whether the hub may be asked."""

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
        """Prepare the search for the base that a model's `file` pins. The user may name a `folder`,
        and the `data_dir` of a peer on this machine. Raises BaseError."""
        try:
            base = Base.read(pinned)
        except BaseError as error:
            raise BaseError(f"{file} is damaged: {error}; export it again") from None
        named = [Path(os.path.expanduser(folder))] if folder else []
        if named and not os.path.isdir(named[0]):
            raise BaseError(f"there is no folder {folder}, in which the base {base.name} should be")
        places = (*named, file.parent, data_dir_of(data_dir) / BASES)
        return cls(base, tuple(place.absolute() for place in places), download)

    def folder(self, how: str) -> Path:
        """The base's checked files. `how` says how the user names a folder. Raises BaseError,
        OSError."""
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
    print(f"gossipd: {text}", file=sys.stderr, flush=True)
