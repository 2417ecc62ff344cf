"""Implements `gossipd.load`, which opens a model that `gossipctl model export` has written.

The file's metadata decide the class of the result: `Model` for an ordinary export, `ModelWithBase`
for a model with a base, and `BareModel` for an old file that has only weights.
"""

from __future__ import annotations

from pathlib import Path

import safetensors

from gossipd.inputs.bare_weights import BareModel
from gossipd.inputs.limits import check_model_header
from gossipd.inputs.model_file import Model, facts_of
from gossipd.system.files import MAPPING_HOLDS_FILE


def load(file: str | Path, *, base: str | Path | None = None, download: bool = True) -> Model:
    """Load a model that `gossipctl model export` has written. Raises OSError, and ValueError if the
    file does not say what its inputs mean.

    If the model has a pretrained base, the base is searched for when it is first needed: in the
    folder `base`, beside the model's file, and elsewhere on this machine. Otherwise it is
    downloaded from the Hugging Face Hub, unless `download` is false. The base's files must have the
    hashes that the model's file lists.
    """
    path = Path(file)
    check_model_header(path)
    try:
        with safetensors.safe_open(path, framework="pt") as opened:
            metadata = opened.metadata() or {}
            names = [*opened.keys()]
            tensors = {name: opened.get_tensor(name) for name in names}
    except safetensors.SafetensorError as error:
        raise ValueError(f"{path} is no safetensors file ({error})") from error
    # Copy the tensors out of the mapped file. Otherwise Windows could not replace that file with a
    # new export.
    if MAPPING_HOLDS_FILE:
        tensors = {name: tensor.clone() for name, tensor in tensors.items()}
    # Old exports have no other metadata.
    if metadata == {"format": "pt"}:
        return BareModel(tensors)
    facts = facts_of(metadata, path)
    if "base" not in facts:
        return Model(facts, tensors)
    from gossipd.exports.finding import Search  # imported here: most models have no base
    from gossipd.exports.with_base import ModelWithBase

    return ModelWithBase(facts, tensors, Search.of(facts["base"], path, base, download=download))
