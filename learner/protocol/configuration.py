"""The first command that the daemon sends to a new learner, and the reply to it.

Peers compare several digests in that reply, to check that their models and inputs fit together.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage
from learner.job.algorithms import UNKNOWN_REVISION


@dataclass(frozen=True, slots=True)
class Configure:
    """Load data and model, and the newest checkpoint if `resume`. Answered by Configured.

    For a job that trains a script, the learner first replies with Working until a script attaches.
    """

    job: str  # the job's canonical JSON
    source: str  # this peer's data source, or '' for the job's
    data_dir: str  # where torchvision finds or stores data sets
    part: int  # the part that this peer trains on, from 0
    checkpoint_dir: str  # is created if it does not exist
    resume: bool
    threads: int  # for torch; 0 means all cores
    lie: str = ""  # the attack that this peer runs; '' for an honest peer
    accomplices: tuple[str, ...] = ()  # the other attackers
    posted: str = ""  # the job's text as it was submitted, for the checkpoints
    # The earlier runs to continue from if this run has no checkpoint, in order of preference. Each
    # entry is (folder, digest of the model's layout, continues_training). With continues_training,
    # the whole training state and the round are restored. Otherwise only the weights are loaded.
    earlier: tuple[tuple[str, str, bool], ...] = ()
    script_socket: str = ""  # where training scripts attach
    device: str = "cpu"  # the setting learner.device
    last_device: str = ""  # the device on which this peer has trained before
    # The owner's settings for reading this peer's table (`learner.job.columns.OwnTable`).
    own: dict[str, Any] = field(default_factory=dict)
    # A metric in an exported model must rest on at least this many records (share.least_records).
    least_records: int = 0
    bases: str = ""  # the folder with the pretrained models
    # This peer's site in a study, if the site has its own intercept or baseline hazard.
    site: str = ""
    # Whether this peer has taken private steps in this run, or in one that it may continue.
    has_private_steps: bool = False


@dataclass(frozen=True, slots=True)
class Configured:
    """The learner is ready. Payload: the model's description (`learner.protocol.tensors`)."""

    layout: str  # the digest of the parameters' names, shapes and dtypes
    layout_text: str  # for display: '6 tensors, 9,098 values'
    dimension: int  # the length of a model as a flat vector
    values: int  # the length of a round's message
    message_bytes: int  # the size of that message as it is sent
    exchanged: tuple[str, ...]  # the names of that message's fields, for display
    keeps_sum: bool  # whether the algorithm has state whose sum over all peers must stay constant
    round: int  # the completed rounds of this run
    samples: int  # the number of training records
    test_samples: int  # the number of held-out records
    trained: int  # the rounds of training, earlier runs included; 0 for the initial model
    continues: str  # the earlier run that this one continues, or ''
    device: str = ""  # the device that trains the model; '' if a script chooses it
    device_warning: OwnerMessage = NO_MESSAGE  # set if the CPU trains in place of a GPU
    facts: str = ""  # one digest of the facts that the job does not fix (`tensors.digest`)
    notes: tuple[str, ...] = ()  # remarks about the data, for the owner
    merge_bytes: int = 0  # the size of a message in the merge
    # With gossip.wire sparse: a digest of the initial model. The neighbours' copies of this peer's
    # model begin with these weights.
    start: str = ""
    fragment_values: int = 0  # the length of a fragment that joining peers fetch (`Snapshot`)
    buffer_values: int = 0  # how many of these are averaged buffers, and not weights
    # Whether another version of the preparation would give other inputs.
    depends_on_preparation: bool = False
    fingerprint: str = ""  # a digest of this peer's records and their split; it is never sent
    test_groups: int = 0  # like `test_samples`, but a group of records counts as one
    data_since: int = 0  # the round after which the data last changed in this run, or 0
    data_changed: str = ""  # describes that change for the owner, or is ''
    frozen: str = ""  # the digest of the frozen weights (`gossipd.script.model.frozen`)
    # For a script: a separate digest of each fact about its data (`tensors.meaning`).
    meaning: str = ""
    # Whether versions 2 and 3 of the preparation give different pixels.
    has_converted_colours: bool = False
    # If the checkpoint has a script's steps that are not mixed yet: how many rounds they cover.
    resumed_span: int = 1
    revision: str = UNKNOWN_REVISION  # of the job's algorithm (`learner.algorithms.revisions`)
    large_frozen: str = ""  # for a script: the digest of its frozen weights without the small ones
    training: int = 0  # the checkpoint's count (`learner.slices.training`); 0 if it has none
    offset_round: int = 0  # the checkpoint's, as in `LocalTraining`
    needs: str = ""  # the memory and disk of a large built-in model, before its run begins here
    lacks_room: bool = False  # whether less than that is free
    # Whether the model has no weights yet, because the script's own must not leave this peer.
    awaits_weights: bool = False
