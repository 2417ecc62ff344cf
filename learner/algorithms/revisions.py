"""Says which revision of an algorithm this process runs, so that stored results can name it.

A built-in algorithm has a number (`REVISIONS` in `learner.job.algorithms`). A user's class has a
hash of the files that define it and its base classes, followed by the built-in algorithms from
which it is derived: "1f0c22ab on scaffold 3". So it changes when either side does.
"""

from __future__ import annotations

import functools
import hashlib
import inspect
from contextlib import suppress
from pathlib import Path

from learner.algorithms import ALGORITHMS
from learner.algorithms.base import Algorithm
from learner.errors import LearnerError
from learner.job.algorithms import REVISIONS, UNKNOWN_REVISION
from learner.job.references import load


def revision_of(name: str) -> str:
    """Return the revision of the algorithm that a job calls `name`. It is UNKNOWN_REVISION for a
    class that cannot be loaded, which `learner.algorithms.build` reports.
    """
    if name in REVISIONS:
        return str(REVISIONS[name])
    try:
        loaded = load(name, kind="job")
    except LearnerError:
        return UNKNOWN_REVISION
    if not isinstance(loaded, type):
        return UNKNOWN_REVISION
    bases = [base for base, built_in in ALGORITHMS.items() if issubclass(loaded, built_in)]
    return " on ".join([_code_hash(loaded), *(f"{base} {REVISIONS[base]}" for base in bases)])


@functools.cache  # a process keeps the code that it has imported, also if the file changes
def _code_hash(own: type) -> str:
    """Hash the files of a class and of its base classes, except gossipd's and Python's."""
    digest = hashlib.blake2b(digest_size=4)
    for base in own.__mro__:
        if base in Algorithm.__mro__ or base.__module__.startswith("learner."):
            continue
        # A class from a notebook has no file. Then only its name tells it from others.
        source = base.__qualname__.encode()
        with suppress(TypeError, OSError):
            source = Path(inspect.getfile(base)).read_bytes()
        digest.update(source.replace(b"\r\n", b"\n"))
    return digest.hexdigest()
