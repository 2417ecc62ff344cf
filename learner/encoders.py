"""Loads the base of a job."""

from __future__ import annotations

import functools
import os
from pathlib import Path

from gossipd.bases import storage
from gossipd.bases.encoder import Encoder
from gossipd.bases.pin import Base, BaseError
from gossipd.messages import Message
from learner.errors import Kind, LearnerError


def new_encoder(base: Base, bases_dir: str) -> Encoder:
    """Load a base on the CPU. `bases_dir` is a peer's folder of bases. If it is '', the current
    user's folder is used, and a missing base is downloaded to it. Raises LearnerError.
    """
    own = Path(bases_dir) if bases_dir and os.path.isdir(bases_dir) else storage.user_bases_dir()
    try:
        return Encoder.of(storage.find(base, [own], may_download=not bases_dir))
    except (BaseError, OSError) as error:
        kind: Kind = "disk" if isinstance(error, OSError) else "model"
        raise LearnerError(
            kind, Message.of(error).prefixed(f"model.base {base.name}: ", page=f"{base.name}: ")
        ) from error


@functools.lru_cache(maxsize=1)
def encoder_of(base: Base, bases_dir: str) -> Encoder:
    """Like `new_encoder`, but cached: the data and all networks of a process share the result. So
    no caller may train it."""
    return new_encoder(base, bases_dir)
