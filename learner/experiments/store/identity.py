"""Computes the key of a run, from its settings, its data or script, and its algorithm's revision.

Runs with equal keys give equal results, so no run has to be computed twice. The formula must not
change, nor the fields of `Written`, because `reuse` checks the keys of earlier releases with them.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import asdict, astuple, dataclass
from importlib import metadata
from typing import Any

import torch
from torch import Tensor

from learner.data import dataset as data
from learner.data.disk.readers import Inputs
from learner.job.algorithms import UNKNOWN_REVISION
from learner.lab.experiment import Spec

READ_SAMPLES = 256  # of data on disk, this many evenly spaced samples are hashed


@dataclass(frozen=True, slots=True)
class Written:
    """The settings of a run, as the release that ran it wrote them. A later release may add keys to
    these dictionaries.
    """

    kind: str  # "gossip", or a baseline such as "local"
    job: dict[str, Any]
    conditions: dict[str, Any]  # the simulated faults
    federation: dict[str, Any]  # the settings of the federated baseline
    liars: dict[str, Any]  # the simulated attackers
    snapshots: int  # the number of rounds whose models are stored
    threads: int | None  # torch's threads; None if they were not stored


class Keys:
    """Computes keys; it reads each data set once."""

    def __init__(self, threads: int) -> None:
        """`threads` is torch's number of threads in each run. It is part of the key, because some
        processors round differently with another number.
        """
        self.threads = threads
        self._data: dict[str, str] = {}

    def of(self, spec: Spec, written: Written | None = None) -> str:
        """Return the key of `spec`, 16 hex digits. To check a stored run's key, pass the settings
        that were `written` with it; they replace those of `spec`. Raises LearnerError if the data
        cannot be read.
        """
        job = json.loads(spec.job.to_json())
        tables = asdict(spec.conditions), asdict(spec.federation), asdict(spec.liars)
        written = written or Written(spec.kind, job, *tables, spec.snapshots, self.threads)
        if spec.script is None:
            digest = self._data_digest(spec, json.dumps(job["data"], sort_keys=True))
        else:  # only the script knows its data
            digest = json.dumps(asdict(spec.script), sort_keys=True) + spec.script.digest()
        text = json.dumps([*astuple(written), digest], sort_keys=True).encode()
        return hashlib.blake2b(text, digest_size=8).hexdigest()

    def _data_digest(self, spec: Spec, settings: str) -> str:
        """Hash the data. The hash is the same for all seeds; the key gets the seed from the job."""
        if settings not in self._data:
            loaded = data.load(spec.job.data, "", spec.data_dir, 0)
            digest = hashlib.blake2b(digest_size=16)
            for x, y in ((loaded.x_train, loaded.y_train), (loaded.x_test, loaded.y_test)):
                digest.update(repr(tuple(x.shape)).encode())
                digest.update(_hashed_samples(x).contiguous().numpy().tobytes())
                digest.update(y.contiguous().numpy().tobytes())
            self._data[settings] = digest.hexdigest()
        return self._data[settings]


def with_revision(key: str, revision: str) -> str:
    """Return the key under which a run of this revision is stored. It differs between revisions,
    so that one's results do not replace another's. The first revision keeps the plain `key`, as do
    the runs of the releases that stored none.
    """
    if revision in ("1", UNKNOWN_REVISION):
        return key
    return hashlib.blake2b(f"{key} {revision}".encode(), digest_size=8).hexdigest()


def _hashed_samples(x: Inputs) -> Tensor:
    """Return the samples to hash: all if they are in memory, and else READ_SAMPLES of them."""
    if isinstance(x, Tensor):
        return x
    count = x.shape[0]
    chosen = torch.linspace(0, count - 1, min(count, READ_SAMPLES)).long()
    return x.read(chosen, 0)


def code_version() -> str:
    """Which programs compute results now."""
    return f"gossipd {metadata.version('gossipd')}, torch {torch.__version__}"
