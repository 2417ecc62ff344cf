"""Checks the files of a base, and decides whether gossipd may run it.

The base's JSON settings come from the leader, and timm and transformers obey them. So all settings
that would make these libraries import, download or unpickle something are refused here. The check
runs when a base is pinned, and again before each peer loads it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gossipd.bases.pin import FILE_NAME, PICTURES, PROCESSOR, TEXTS, BaseError

WEIGHTS = "model.safetensors"
INDEX = "model.safetensors.index.json"
PICKLES = (".bin", ".pt", ".pth", ".ckpt", ".pkl")
VOCABULARIES = ("vocab.txt", "vocab.json", "merges.txt")
# The JSON files in which external settings are refused. PROCESSOR is "processor_config.json".
CHECKED_FILES = ("config.json", "tokenizer_config.json", "preprocessor_config.json", PROCESSOR)
T5 = ("t5", "mt5", "umt5")  # model types of which only the encoder half is used
EXAMPLES = "such as timm/resnet18.a1_in1k or sentence-transformers/all-MiniLM-L6-v2"
# Settings that name code, another model or another file of weights.
OUTSIDE = re.compile(
    r"auto_map|custom_pipelines|quantization_config|transformers_weights|fast_tokenizer_files"
    r"|configuration_files|gguf_file|checkpoint_path|(use_)?pretrained(_backbone)?|kernel_config"
    r"|use_kernels|trust_remote_code"
)
# The allowed values of `attn_implementation` and similar settings. Other values name kernels, which
# are code on the Hugging Face Hub.
BUILT_IN = (None, "eager", "sdpa", "torch", "flash_attention_2", "grouped_mm", "batched_mm")


@dataclass(frozen=True, slots=True)
class Contents:
    """What a base's folder contains.

    - `kind`: PICTURES or TEXTS;
    - `library`: "timm" or "transformers";
    - `files`: the names of all files that the base needs;
    - `weights`: the names of the files with the network's tensors.
    """

    kind: str
    library: str
    files: tuple[str, ...]
    weights: tuple[str, ...]


def names_in(folder: Path) -> list[str]:
    """List the files in a folder, and in its sub-folders with names such as `1_Pooling`, which
    sentence-transformers writes. Raises BaseError.
    """
    try:
        paths = [*folder.iterdir(), *folder.glob("[0-9]_*/*")]
        return sorted(path.relative_to(folder).as_posix() for path in paths if path.is_file())
    except OSError as error:
        raise BaseError(f"the folder {folder} cannot be read: {error.strerror}") from error


def settings(folder: Path, name: str, shape: type = dict) -> Any:
    """Read a JSON file of the base, whose content must have the type `shape`. A missing file gives
    an empty value. Raises BaseError.
    """
    try:
        content = json.loads((folder / name).read_bytes())
    except FileNotFoundError:
        return shape()
    except (OSError, ValueError, RecursionError) as error:
        raise BaseError(f"its {name} cannot be read ({error}); copy the base again") from error
    if not isinstance(content, shape):
        raise BaseError(f"its {name} is not what such a file should be; copy the base again")
    return content


def contents_of(folder: Path, names: Collection[str] | None = None) -> Contents:
    """Check the base in a folder, and describe it. Raises BaseError, whose message calls the base
    "it".

    Before a download, pass the hub's list of files as `names`. Then only the JSON files need to be
    in the folder.
    """
    names = names_in(folder) if names is None else names
    weights = _weights(folder, names)
    if "config.json" not in names:
        raise BaseError(
            "it has no config.json; save the model with save_pretrained, or with"
            " timm.models.save_for_hf"
        )
    for file in CHECKED_FILES:
        _refuse_external_settings(settings(folder, file), file)
    config = settings(folder, "config.json")
    needed = ["config.json", *weights]
    if WEIGHTS not in weights:  # the weights are in shards
        needed.append(INDEX)
    # timm writes the key "architecture". transformers writes "architectures" and a "model_type",
    # which is "timm_wrapper" if it has only wrapped a model of timm.
    if "architecture" in config and config.get("model_type", "timm_wrapper") == "timm_wrapper":
        return Contents(PICTURES, "timm", tuple(sorted(needed)), weights)
    if _kind(folder, config, names) == PICTURES:
        files = [*needed, _image_processor(folder, names)]
        return Contents(PICTURES, "transformers", tuple(sorted(files)), weights)
    # A text model also needs the other files that a pin may list (FILE_NAME), such as the
    # tokenizer's.
    for name in names:
        is_network = name.startswith(("model.", "model-")) or name in needed
        # tokenizer.json replaces the older vocabulary files, also SentencePiece's *.model.
        is_spare = "tokenizer.json" in names and (name in VOCABULARIES or name.endswith(".model"))
        if FILE_NAME.fullmatch(name) and not is_network and not is_spare and name != PROCESSOR:
            needed.append(name)
    return Contents(TEXTS, "transformers", tuple(sorted(needed)), weights)


def _weights(folder: Path, names: Collection[str]) -> tuple[str, ...]:
    """Return the names of the safetensors files with the weights. Raises BaseError."""
    if WEIGHTS in names:
        return (WEIGHTS,)
    if INDEX in names:
        # The weights are split into several files (shards). The index maps each tensor to its file.
        # If it lists no file, the placeholder "weights" makes the check below fail.
        places = settings(folder, INDEX).get("weight_map")
        shards = sorted({str(file) for file in places.values()}) if isinstance(places, dict) else []
        for shard in shards or ["weights"]:
            has_allowed_name = shard.startswith("model-") and FILE_NAME.fullmatch(shard)
            if shard not in names or not has_allowed_name:
                raise BaseError(f"it lacks {shard!r:.80}, which {INDEX} lists; copy the base again")
        return tuple(shards)
    # There are no usable weights. Find the most helpful message.
    if "adapter_config.json" in names:
        raise BaseError("it has only adapters; save model.merge_and_unload() with save_pretrained")
    if others := [name for name in names if name.endswith(".safetensors") and "/" not in name]:
        raise BaseError(
            f"it has {others[0]!r:.80} but no {WEIGHTS}; if timm or transformers has saved that"
            " file, rename it"
        )
    if pickles := [name for name in names if name.endswith(PICKLES)]:
        raise BaseError(
            f"its weights are only in {pickles[0]!r:.80}, a pickle, which can run code. If you"
            " trust it, load it yourself, save it with save_pretrained(FOLDER) or"
            " timm.models.save_for_hf(model, FOLDER, safe_serialization=True), and name that folder"
        )
    raise BaseError(f"it has no {WEIGHTS}; name a model of timm or transformers, {EXAMPLES}")


def _refuse_external_settings(table: dict[str, Any], file: str) -> None:
    """Raise BaseError if a setting in `file` would load code or files from elsewhere."""
    for key, value in _all_settings(table):
        is_kernel = "_implementation" in key and not isinstance(value, bool)
        if (is_kernel and value not in BUILT_IN) or (value and OUTSIDE.fullmatch(key)):
            what = "quantized weights" if "quant" in key else "code or files from elsewhere"
            raise BaseError(
                f"it needs {what} ({key!r:.80} in {file}), which gossipd never loads; take a"
                f" model that timm or transformers runs by itself, {EXAMPLES}"
            )


def _all_settings(table: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield every key and value in nested JSON settings."""
    waiting: list[Any] = [table]
    while waiting:
        if isinstance(node := waiting.pop(), dict):
            for key, value in node.items():
                # The keys in these are the names of a classifier's labels, not settings.
                if key not in ("label2id", "id2label"):
                    yield key, value
                    waiting.append(value)
        elif isinstance(node, list):
            waiting += node


def _image_processor(folder: Path, names: Collection[str]) -> str:
    """Return the name of the file that says how pictures are prepared, or ''."""
    if "preprocessor_config.json" in names:
        return "preprocessor_config.json"
    return PROCESSOR if "image_processor" in settings(folder, PROCESSOR) else ""


def _kind(folder: Path, config: dict[str, Any], names: Collection[str]) -> str:
    """Return PICTURES or TEXTS for an encoder of transformers. Raises BaseError for other
    models."""
    family = config.get("model_type")
    architectures = str(config.get("architectures"))
    if not isinstance(family, str):
        raise BaseError(f"it is no model of timm or transformers; take one {EXAMPLES}")
    processor = settings(folder, "preprocessor_config.json")
    # A language model is accepted if sentence-transformers has packaged it as an encoder, which
    # `modules.json` shows.
    generates_text = (
        bool(re.search("CausalLM|LMHead", architectures)) and "modules.json" not in names
    )
    has_decoder = config.get("is_encoder_decoder") and family not in T5
    reads_audio = "sampling_rate" in {*processor, *dict(_all_settings(settings(folder, PROCESSOR)))}
    if generates_text or has_decoder or reads_audio:
        raise BaseError(
            f"it is no encoder of pictures or texts, but a {family!r:.80} model; take one"
            f" {EXAMPLES}"
        )
    if _image_processor(folder, names):
        return PICTURES
    if any(name in ("tokenizer.json", *VOCABULARIES) or name.endswith(".model") for name in names):
        return TEXTS
    raise BaseError(
        "it does not say how its inputs are prepared; save its tokenizer or image processor into"
        " the same folder, with save_pretrained"
    )
