"""Chooses how a job's base turns the data into inputs, and checks that it suits the data.

If the base stays frozen, `Frozen` computes its features once and caches them. If it is fine-tuned,
`Prepared` only tokenizes texts or resizes pictures.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

from gossipd.bases import storage
from gossipd.bases.encoder import Encoder
from gossipd.bases.pin import PICTURES, Base
from gossipd.inputs.columns import base_columns, picture_columns, text_columns
from gossipd.inputs.preparation import WHOLE
from gossipd.messages import Message, Remedy
from learner.data.disk.encoding import Encoding
from learner.data.features.frozen import Frozen
from learner.data.features.prepared import Prepared
from learner.data.features.setting import Setting
from learner.encoders import encoder_of, new_encoder
from learner.errors import LearnerError
from learner.job import reasons
from learner.job.bases import feature_folders
from learner.job.data_sources import OWN
from learner.job.settings import Job


def encoding_of(job: Job, source: str, setting: Setting) -> Encoding:
    """Build the encoding of a job that has a base. `source` is the owner's data source, or '' for
    the job's. Raises LearnerError."""
    if (base := job.base) is None:
        raise LearnerError(
            "job", Message(f"the base {job.model.base} is not pinned", "submit the job's file")
        )
    source = source or job.data.source
    model = job.model
    data = job.data
    check_kind(base, job, source)
    if model.tunes_base:
        shared_encoder = encoder_of(base, setting.bases_dir)
        return Prepared(shared_encoder.prepared_by(data.preparation), setting.report)
    # The cache is beside the folder of bases: a daemon's folder, or else the current user's.
    is_peer_folder = bool(setting.bases_dir) and os.path.isdir(setting.bases_dir)
    bases_dir = Path(setting.bases_dir) if is_peer_folder else storage.user_bases_dir()
    folder = feature_folders.folder_for(
        bases_dir, base, code=model.code, attached=model.attached, source=source
    )
    if not is_peer_folder:  # a daemon cleans up its own folder
        feature_folders.delete_unused(bases_dir)

    def load() -> Encoder:
        encoder = new_encoder(base, setting.bases_dir)
        encoder.body.to(setting.device())
        return encoder.prepared_by(data.preparation)

    path = os.path.abspath(os.path.expanduser(source.partition(":")[2]))
    source_key = json.dumps(
        [path, data.image_white, base_columns(data.columns), *data.image_window]
    )
    # With differential privacy, a text's features must not depend on the other texts of its batch.
    singly = job.privacy.active and base.kind != PICTURES
    is_whole = data.preparation >= WHOLE
    return Frozen(base, load, folder, source_key, setting.report, singly=singly, is_whole=is_whole)


def check_kind(base: Base, job: Job, source: str) -> None:
    """Raises LearnerError unless the base can read this data source."""
    kind = source.partition(":")[0]
    if base.kind == PICTURES and picture_columns(job.data.columns):
        return
    if base.kind != PICTURES and not text_columns(job.data.columns):
        raise LearnerError(
            "job",
            Message(
                f'{base.name} reads texts, and data.columns has no input with kind = "text"',
                Remedy(
                    "gossipd init --data FILE --predict COLUMN drafts them",
                    page="tell the study's contact",
                ),
                page=f"{base.name} reads texts, and the study has no column of free text",
            ),
        )
    if base.kind == PICTURES and job.data.columns:
        message = f"{base.name} reads pictures, and the job is for tables; take a base for texts"
        raise LearnerError("job", message)
    if base.kind == PICTURES and kind not in ("folder", OWN):
        raise LearnerError(
            "data",
            Message(
                f"{base.name} reads the files of pictures, not {source}",
                Remedy(
                    "save them as PNG in a folder for each class, and start this peer with --data"
                    " FOLDER",
                    page="save them as PNG in a folder for each class, and choose that folder",
                    field="upload",
                ),
            ),
            reasons.NO_DATA,
        )
