"""The first command of a learner, which loads the job, and its reply."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage


@dataclass(frozen=True, slots=True)
class Configure:
    """Load data and model, and the newest checkpoint if `resume`. Answered by Configured.

    `job` is the job's canonical JSON; `source` is the data source of this peer ('' for the job's),
    `data_dir` where torchvision finds or lays data sets; `part` the zero-based part of the
    partition; `threads` for torch (0: all cores). `checkpoint_dir` is made if it is not there.
    `lie`: the attack that this peer runs, '' for an honest one; `accomplices`: the other attackers.
    `posted` is the job's text as it was posted, for the checkpoints. `earlier` are the runs to
    continue from if this one has no checkpoint, in order of preference: the folder, the digest of
    the model's layout, and whether to continue the whole training at its round (else only the
    weights are loaded, and the round is 0). `script_socket` is where training scripts attach; for a
    job that trains one, the learner first replies with Working until a script is there. `device` is
    the setting learner.device, `last_device` the one on which this peer has trained before. `own`:
    what the owner says of the own table (`learner.job.columns.OwnTable`).
    """

    job: str
    source: str
    data_dir: str
    part: int
    checkpoint_dir: str
    resume: bool
    threads: int
    lie: str = ""
    accomplices: tuple[str, ...] = ()
    posted: str = ""
    earlier: tuple[tuple[str, str, bool], ...] = ()
    script_socket: str = ""
    device: str = "cpu"
    last_device: str = ""
    own: dict[str, Any] = field(default_factory=dict)
    least_records: int = 0  # behind a figure in a model's file (share.least_records)
    bases: str = ""  # the directory of pretrained models, which has the job's if it needs one
    site: str = ""  # this peer's, if it has an intercept or a baseline hazard


@dataclass(frozen=True, slots=True)
class Configured:
    """The learner is ready after `round` completed rounds. Its model was trained in `trained`
    rounds, earlier runs included (0: the initial model). `continues` is the earlier run that it
    continues, or ''.

    `layout` is the digest of parameter names, shapes and dtypes, `dimension` the length of a model
    as a flat vector, `values` that of a round's message, `message_bytes` its size as it is sent
    (`merge_bytes`: in the merge at the end),
    `exchanged` the names of its parts (for display), `keeps_sum` the algorithm's trait
    (`learner.job.algorithms`), `layout_text` a short description for display ('6 tensors, 9,098
    values'). `device` trains the model, '' if a script chooses it; `device_warning` is for the
    owner, and so are the `notes` on the data. `facts`: a digest of what the inputs are, if the job
    does not say it. `start`: a digest of the initial model if the copies of messages begin with it
    (gossip.wire sparse). `fragment_values`: the length of a part of the model that joining peers
    fetch (`Snapshot.fragment`). `depends_on_preparation`: another version of the preparation
    would give other inputs. Payload: the model's tensors and these facts (`tensors`).

    `fingerprint`: a digest of this peer's records and their split, which is never sent.
    `test_groups`: the held-out groups, or records. `data_changed` tells the owner how the data last
    changed in this run, after round `data_since`; '' and 0 if they never did.
    """

    layout: str
    layout_text: str
    dimension: int
    values: int
    message_bytes: int
    exchanged: tuple[str, ...]
    keeps_sum: bool
    round: int
    samples: int
    test_samples: int
    trained: int
    continues: str
    device: str = ""
    device_warning: OwnerMessage = NO_MESSAGE
    facts: str = ""
    notes: tuple[str, ...] = ()
    merge_bytes: int = 0
    start: str = ""
    fragment_values: int = 0
    depends_on_preparation: bool = False
    fingerprint: str = ""
    test_groups: int = 0
    data_since: int = 0
    data_changed: str = ""
    frozen: str = ""  # the digest of the frozen weights (`gossipd.script.frozen`)
    meaning: str = ""  # of a script's facts, one by one (`tensors`)
    changes_in_version_3: bool = False  # of the preparation: version 2 gives other pixels
    resumed_span: int = 1  # the rounds of the next turn, if the checkpoint has its steps
