"""The first command of a learner, which loads the job, and its reply."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage


@dataclass(frozen=True, slots=True)
class Configure:
    """Load data and model, and the newest checkpoint if `resume`. Answered by Configured.

    For a job that trains a script, the learner first replies with Working until a script attaches.
    """

    job: str  # the job's canonical JSON
    source: str  # this peer's data source, or '' for the job's
    data_dir: str  # where torchvision finds or stores data sets
    part: int  # this peer's part of the partition, from 0
    checkpoint_dir: str  # is created if it does not exist
    resume: bool
    threads: int  # for torch; 0 means all cores
    lie: str = ""  # the attack that this peer runs; '' for an honest peer
    accomplices: tuple[str, ...] = ()  # the other attackers
    posted: str = ""  # the job's text as it was submitted, for the checkpoints
    # The runs to continue from if this one has no checkpoint, in order of preference. Each has its
    # folder, the digest of its model's layout, and whether to continue the whole training at its
    # round. If not, only the weights are loaded, and the round is 0.
    earlier: tuple[tuple[str, str, bool], ...] = ()
    script_socket: str = ""  # where training scripts attach
    device: str = "cpu"  # the setting learner.device
    last_device: str = ""  # the device on which this peer has trained before
    # The owner's settings for the own table (`learner.job.columns.OwnTable`).
    own: dict[str, Any] = field(default_factory=dict)
    # The fewest records behind a figure in a model's file (share.least_records).
    least_records: int = 0
    bases: str = ""  # the directory of pretrained models
    site: str = ""  # this peer's site, if that has its own intercept or baseline hazard


@dataclass(frozen=True, slots=True)
class Configured:
    """The learner is ready. Payload: the model's tensors and facts as JSON (`tensors`)."""

    layout: str  # the digest of the parameters' names, shapes and dtypes
    layout_text: str  # for display: '6 tensors, 9,098 values'
    dimension: int  # the length of a model as a flat vector
    values: int  # the length of a round's message
    message_bytes: int  # the size of that message as it is sent
    exchanged: tuple[str, ...]  # the names of its parts, for display
    keeps_sum: bool  # the algorithm's trait (`learner.job.algorithms`)
    round: int  # the completed rounds of this run
    samples: int
    test_samples: int
    trained: int  # the rounds of training, earlier runs included; 0 for the initial model
    continues: str  # the earlier run that this one continues, or ''
    device: str = ""  # trains the model; '' if a script chooses it
    device_warning: OwnerMessage = NO_MESSAGE
    facts: str = ""  # a digest of what the inputs are, if the job does not say it
    notes: tuple[str, ...] = ()  # on the data, for the owner
    merge_bytes: int = 0  # the size of a message in the merge at the end
    # With gossip.wire sparse: a digest of the initial model, at which the public copies begin.
    start: str = ""
    fragment_values: int = 0  # the length of a part that joining peers fetch (`Snapshot.fragment`)
    # Whether another version of the preparation would give other inputs.
    depends_on_preparation: bool = False
    fingerprint: str = ""  # a digest of this peer's records and their split; it is never sent
    test_groups: int = 0  # the number of held-out groups, or records
    data_since: int = 0  # the round after which the data last changed in this run, or 0
    data_changed: str = ""  # describes that change for the owner, or is ''
    frozen: str = ""  # the digest of the frozen weights (`gossipd.script.frozen`)
    meaning: str = ""  # a digest of each of a script's facts (`tensors.meaning`)
    # Whether versions 2 and 3 of the preparation give different pixels.
    changes_in_version_3: bool = False
    resumed_span: int = 1  # the rounds of the next turn, if the checkpoint has its steps
