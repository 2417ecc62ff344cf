"""Describe a script's model of transformers or PEFT to its daemon (`gossipd.exports.archive`).

Rules kept here:
- the library decides on names and files. Nothing is asked of the hub, and the model is not changed;
- every trained tensor is in the folder, or there is no folder and the owner is told why;
- a model that cannot be described is trained all the same.
"""

from __future__ import annotations

import copy
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossipd.exports import archive
from gossipd.script.names import INNER_ATTRIBUTES, unwrapped_name
from gossipd.script.protocol import JsonChannel
from gossipd.script.tensors import Weights
from gossipd.script.terminal import say

if TYPE_CHECKING:
    import torch

State = dict[str, "torch.Tensor"]
MODEL = "model.safetensors"
ADAPTER = "adapter_model.safetensors"
IN_PEFT = "base_model.model."  # before the names of a model's own tensors


def describe_to(channel: JsonChannel, model: Any, weights: Weights, tokenizer: Any) -> None:
    """Send the learner the archive of a Hugging Face model; nothing for another one. Raises
    ChannelClosed."""
    model = _unwrapped(model)
    if not (_is(model, "transformers", "PreTrainedModel") or _is(model, "peft", "PeftModel")):
        return
    try:
        with tempfile.TemporaryFile() as file, tempfile.TemporaryDirectory() as folder:
            try:
                archive.write(file, saved_as(model, weights, tokenizer, Path(folder)))
            except Exception as error:  # of any version of the libraries, or the model's own code
                reason = str(error) or type(error).__name__
                say(f"this model cannot be exported as a folder: {reason}. Save it in the script")
                file.seek(0)
                file.truncate()
                archive.write_refusal(file, reason)
            file.flush()
            channel.send("folder", segments=[file.fileno()])
    except OSError as error:
        say(f"this model cannot be exported as a folder: {error}. Set TMPDIR to a place with room")


def saved_as(model: Any, weights: Weights, tokenizer: Any, folder: Path) -> archive.Saved:
    """How the library saves `model`; its small files are written to the empty `folder`. Raises
    ValueError if the exchanged tensors and the frozen ones do not make that folder."""
    import torch

    state = {unwrapped_name(model, k): v for k, v in model.state_dict(keep_vars=True).items()}
    state = {name: value for name, value in state.items() if isinstance(value, torch.Tensor)}
    exchanged = [name for name, _ in (*weights.parameters, *weights.buffers)]
    # The libraries get tensors without values, so that they neither copy nor gather any.
    firsts: dict[int, str] = {}
    for name in (*exchanged, *state):
        firsts.setdefault(id(state[name]), name)
    meta_tensors = {
        key: torch.empty(state[name].shape, dtype=state[name].dtype, device="meta")
        for key, name in firsts.items()
    }
    meta_state = {name: meta_tensors[id(tensor)] for name, tensor in state.items()}
    has_adapter = _is(model, "peft", "PeftModel") or getattr(model, "_hf_peft_config_loaded", False)
    if has_adapter:
        named = _adapter(model, meta_state, exchanged, folder)
    else:
        named = _whole(model, meta_state, folder)
    sources = {id(meta_tensors[key]): name for key, name in firsts.items()}
    if computed := [name for name, tensor in named.items() if id(tensor) not in sources]:
        raise ValueError(f"its library computes {computed[0]} when it saves")
    tensors = {name: (source := sources[id(t)], state[source]) for name, t in named.items()}
    own = frozenset(source for source, _ in tensors.values()).difference(exchanged)
    if sharded := [name for name in own if hasattr(state[name], "to_local")]:
        raise ValueError(f"the frozen tensor {min(sharded)} is divided among processes")
    if tokenizer is not None:
        tokenizer.save_pretrained(str(folder))
    files = sorted(path for path in folder.iterdir() if path.is_file())
    for path in sorted(set(folder.iterdir()).difference(files)):
        say(f"an exported folder will lack the tokenizer's folder {path.name}")
    return archive.Saved(ADAPTER if has_adapter else MODEL, tensors, own, files)


def _whole(model: Any, state: State, folder: Path) -> State:
    """The tensors that `save_pretrained` writes, and its configuration."""
    if getattr(model, "hf_quantizer", None) is not None:
        raise ValueError("it is quantized")
    config = copy.deepcopy(model.config)
    setattr(config, "dtype" if hasattr(config, "dtype") else "torch_dtype", model.dtype)
    config.architectures = [type(model).__name__.removeprefix("FSDP")]
    if getattr(model, "_auto_class", None) is not None:
        from transformers.dynamic_module_utils import custom_object_save

        custom_object_save(model, str(folder), config=config)
    config.save_pretrained(folder)
    if model.can_generate():
        model.generation_config.save_pretrained(folder)
    # The library ties again what it has tied itself. What the script has tied needs all its names.
    tied = getattr(model, "all_tied_weights_keys", None) or {}
    left_out = {name for name, to in tied.items() if state.get(name) is state.get(to)}
    left_out.update(getattr(model, "_keys_to_ignore_on_save", None) or ())
    return _as_published(model, {k: v for k, v in state.items() if k not in left_out})


def _as_published(model: Any, state: State) -> State:
    """transformers 5 saves the names that the model was published with, for other programs. Where
    it also splits or joins tensors for that, the model's own names stay; it loads them as well."""
    try:
        from transformers.core_model_loading import revert_weight_conversion

        published: State = revert_weight_conversion(model, dict(state))
    except (ImportError, NotImplementedError, RuntimeError):  # version 4; or it needs the values
        return state
    are_renamed = sorted(map(id, published.values())) == sorted(map(id, state.values()))
    return published if are_renamed else state


def _adapter(model: Any, state: State, exchanged: list[str], folder: Path) -> State:
    """The tensors that PEFT saves of the active adapter, and its configuration. PEFT leaves out
    trained tensors of the base model, but loads them: they are added."""
    import peft

    is_wrapped = isinstance(model, peft.PeftModel)
    active = model.active_adapters if is_wrapped else model.active_adapters()
    others = set(model.peft_config) - {active[0]}
    if len(active) > 1 or any(others.intersection(name.split(".")) for name in exchanged):
        raise ValueError("it trains several adapters")
    base = model.get_base_model() if is_wrapped else model
    config = copy.copy(model.peft_config[active[0]])
    config.base_model_name_or_path = config.base_model_name_or_path or base.name_or_path or None
    config.inference_mode = True
    kind = {"base_model_class": type(base).__name__, "parent_library": type(base).__module__}
    config.save_pretrained(str(folder), auto_mapping_dict=None if config.task_type else kind)
    named: State = peft.get_peft_model_state_dict(
        model, dict(state), active[0], save_embedding_layers=_is_resized(base)
    )
    if config.is_prompt_learning:
        prompts = [state[name] for name in exchanged if name.startswith("prompt_encoder.")]
        if [prompt.shape for prompt in prompts] == [named["prompt_embeddings"].shape]:
            named["prompt_embeddings"] = prompts[0]
    saved = set(map(id, named.values()))
    named |= {name: state[name] for name in exchanged if id(state[name]) not in saved}
    return named if is_wrapped else {IN_PEFT + name: tensor for name, tensor in named.items()}


def _is_resized(base: Any) -> bool:
    """Whether the script has changed the size of the vocabulary. Then the embeddings are saved."""
    size = getattr(getattr(base, "config", None), "vocab_size", None)
    if not size or not base.name_or_path:
        return False
    try:
        loaded = type(base.config).from_pretrained(base.name_or_path, local_files_only=True)
    except (OSError, ValueError):  # it is not known, and a larger file does no harm
        return True
    return bool(loaded.vocab_size != size)


def _unwrapped(model: Any) -> Any:
    """The module inside wrappers such as DistributedDataParallel and torch.compile's."""
    for kind, inner in INNER_ATTRIBUTES.items():
        if _is(model, "torch", kind) or _is(model, "deepspeed", kind):
            return _unwrapped(getattr(model, inner))
    return model


def _is(model: Any, library: str, kind: str) -> bool:
    """Whether the model is of a library's class. No library is imported for that."""
    return any(
        ancestor.__name__ == kind and ancestor.__module__.partition(".")[0] == library
        for ancestor in type(model).__mro__
    )
