"""Stores a script's personal tensors with its run, and loads them when the script starts again.

`files` has the format. The learner only names the folder, so no value reaches it.

Rules kept here:
- only the first attachment loads, because later the script's own values are newer;
- from another training, it loads only what that has changed, and what fits. So a script may bring
  a new head, or constants that it has computed from new data;
- only a script that has trained writes, so untrained values never replace trained ones;
- the first process alone uses the files, and gives the others what it has read;
- a failure to write is said once, and never ends the training.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import time
from collections.abc import Container
from dataclasses import replace
from pathlib import Path

from gossipd.client import laboratory_folder
from gossipd.script.model.names import short_list
from gossipd.script.personal import files as personal_files
from gossipd.script.personal.files import CANDIDATE, DTYPES, EARLIER, LAST, Values, candidate_file
from gossipd.script.personal.tensors import Copies, PersonalTensors, fits, has_nan, is_dense
from gossipd.script.processes.ranks import Ranks, in_first_process
from gossipd.script.protocol import Refused
from gossipd.script.terminal import say
from gossipd.system.files import remove

# Writing takes at most this fraction of the time. After a crash, the values may be that much older
# than the model.
MAX_TIME_FRACTION = 0.02
LOADED = "the personal tensors are those that this peer has stored with the run"
TAKEN_OVER = "these personal tensors start from the earlier training's values: {}"
NOT_TAKEN_OVER = "these personal tensors start as the script has made them: {}"
UNSTORED = "gossipd cannot store the personal tensors {}: {}. Save them in your script"
NONE_STORED = (
    "this peer has stored no personal tensors of this run, so these are as the script has made"
    " them: {}. Do not save them over trained ones"
)
UNUSABLE = (
    "the personal tensors in {} cannot be loaded: {}. To go on with the script's own, move that"
    " folder away"
)


class PersonalStore:
    """The files of one script's personal tensors."""

    def __init__(self, tensors: PersonalTensors, ranks: Ranks) -> None:
        self._tensors = tensors
        self._ranks = ranks
        self._folder: Path | None = None  # None if nothing is stored
        self._has_attached = False
        self._has_loaded = False
        self._has_trained = False
        self._constants: dict[str, bytes] = {}  # the hashes of those that no training has changed
        self._next_at = -math.inf  # LAST is not written again before this time
        self._has_failed = False

    def on_attached(self, folder: str) -> dict[str, Copies]:
        """Use the run's `folder`, which is '' if the daemon names none. At the first call, load the
        stored values, and return those of the candidates by key. All processes call this.

        Raises Refused if the stored values are damaged, or do not fit.
        """
        if not self._tensors.named() or laboratory_folder() is not None:
            return {}
        # In a container, the script may reach the daemon's socket, but not its data directory.
        self._folder = Path(folder) if folder and Path(folder).parents[2].is_dir() else None
        if self._has_attached:
            return {}
        self._has_attached = True
        stored = in_first_process(self._ranks, self._read_all)
        loaded = stored.pop("", {})
        self._tensors.write(loaded)
        self._has_loaded = bool(loaded)
        if self._folder is not None and self._ranks.is_first:
            self._note_constants(loaded)
        return stored

    def after_turn(self, *, is_last: bool) -> None:
        """Store the values if that is due, or if the script trains no further."""
        self._has_trained = True
        began = time.monotonic()
        if is_last or began >= self._next_at:
            self._write_last()
            self._next_at = began + (time.monotonic() - began) / MAX_TIME_FRACTION

    def on_left(self) -> None:
        """Store the final values, or warn a script that has neither trained nor loaded any."""
        if self._has_trained:
            self._write_last()
        elif self._has_attached and not self._has_loaded:
            self._say(NONE_STORED.format(short_list([*self._tensors.named()])))

    def keep_candidates(self, keys: Container[str]) -> None:
        """Delete the values of all other candidates."""
        if self._folder is None or not self._ranks.is_first:
            return
        for path in self._folder.glob(f"{CANDIDATE}*"):
            if personal_files.key_of(path) not in keys:
                with contextlib.suppress(OSError):  # a leftover file only uses disk space
                    remove(path)

    def add_candidate(self, key: str, copies: Copies) -> None:
        """Store the values that belong to a candidate."""
        if self._folder is not None and self._ranks.is_first:
            self._write(self._folder / candidate_file(key), copies)

    def _read_all(self) -> dict[str, Copies]:
        """Return the stored values by the candidates' keys, and those to start from under ''."""
        named = self._tensors.named()
        if self._folder is None:
            cause = "the daemon's data directory is out of reach"
            self._say(UNSTORED.format(short_list([*named]), cause))
            return {}
        storable = self._storable()
        if special := [name for name in named if name not in storable]:
            self._say(UNSTORED.format(short_list(special), "they are sharded, or of a rare type"))
        stored: dict[str, Copies] = {
            personal_files.key_of(path): {**self._read(path)}
            for path in self._folder.glob(f"{CANDIDATE}*")
        }
        if (self._folder / LAST).is_file():
            stored[""] = self._read_last(self._folder / LAST)
        elif (self._folder / EARLIER).is_file():
            stored[""] = self._read_earlier(self._folder / EARLIER)
        return stored

    def _read_last(self, path: Path) -> Copies:
        named = self._tensors.named()
        last = self._read(path)
        for name, values in last.items():
            if not fits(values, named[name]):
                shapes = f"{list(values.shape)} there, and {list(named[name].shape)} here"
                raise Refused(UNUSABLE.format(self._folder, f"{name} has the shape {shapes}"))
        self._say(LOADED)
        return {**last}

    def _read_earlier(self, path: Path) -> Copies:
        named = self._tensors.named()
        taken: Copies = {
            name: values
            for name, values in self._read(path).items()
            if not values.is_constant and fits(values, named[name])
        }
        if taken:
            self._say(TAKEN_OVER.format(short_list([*taken])))
        if own := [name for name in named if name not in taken]:
            self._say(NOT_TAKEN_OVER.format(short_list(own)))
        return taken

    def _read(self, path: Path) -> dict[str, Values]:
        """Return a file's values for the tensors that this script has. Raises Refused."""
        try:
            tensors = personal_files.read(path)
        except (OSError, ValueError) as error:
            raise Refused(UNUSABLE.format(self._folder, error)) from None
        storable = self._storable()
        return {name: values for name, values in tensors.items() if name in storable}

    def _note_constants(self, loaded: Copies) -> None:
        """Count a tensor as a constant until it changes, unless it was loaded as a trained one."""
        for name, copy in self._tensors.copy().items():
            stored = loaded.get(name)
            was_trained = isinstance(stored, Values) and not stored.is_constant
            if isinstance(copy, Values) and not was_trained:
                self._constants[name] = _hash_of(copy)

    def _with_constants_marked(self, copies: Copies) -> Copies:
        marked = dict(copies)
        for name, first_hash in [*self._constants.items()]:
            copy = copies.get(name)
            if isinstance(copy, Values) and _hash_of(copy) == first_hash:
                marked[name] = replace(copy, is_constant=True)
            else:
                del self._constants[name]
        return marked

    def _storable(self) -> set[str]:
        return {
            name
            for name, value in self._tensors.named().items()
            if is_dense(value) and str(value.dtype).rpartition(".")[2] in DTYPES
        }

    def _write_last(self) -> None:
        if self._folder is None or not self._ranks.is_first:
            return
        named = self._tensors.named()
        # A restart could not cure a training that has diverged, if it loaded those values again.
        if diverged := [name for name in sorted(self._storable()) if has_nan(named[name])]:
            self._fail(f"{diverged[0]} has NaN")
        else:
            self._write(self._folder / LAST, self._with_constants_marked(self._tensors.copy()))

    def _write(self, path: Path, copies: Copies) -> None:
        tensors = {
            name: copy
            for name, copy in copies.items()
            if isinstance(copy, Values) and copy.dtype in DTYPES
        }
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            personal_files.write(path, tensors)
        except OSError as error:
            self._fail(error.strerror or str(error))

    def _fail(self, cause: str) -> None:
        if not self._has_failed:
            self._has_failed = True
            say(UNSTORED.format(short_list([*self._tensors.named()]), cause))

    def _say(self, text: str) -> None:
        if self._ranks.is_first:
            say(text)


def _hash_of(values: Values) -> bytes:
    return hashlib.sha256(values.data).digest()
