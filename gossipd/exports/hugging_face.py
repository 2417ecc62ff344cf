"""Tells the daemon how transformers or PEFT would save a script's model.

So `gossipctl model export` can later write a folder that `from_pretrained` loads. `gossipd.attach`
calls `describe_to`, which sends the learner a zip archive (`gossipd.exports.archive`).

Rules kept here:
- the library itself decides the names of the tensors and files. The hub is never contacted, and the
  model is not changed;
- the folder has every trained tensor. If that is impossible, no folder is exported, and the script
  prints the reason;
- a model that cannot be exported as a folder is still trained.
"""

from __future__ import annotations

import copy
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossipd.exports import archive
from gossipd.script.model.names import INNER_ATTRIBUTES, unwrapped_name
from gossipd.script.model.tensors import Weights
from gossipd.script.protocol import JsonChannel
from gossipd.script.terminal import say

if TYPE_CHECKING:
    import torch

# Tensors by name, as in a state_dict.
State = dict[str, "torch.Tensor"]
MODEL = "model.safetensors"
ADAPTER = "adapter_model.safetensors"
PEFT_PREFIX = "base_model.model."  # PEFT's prefix for the tensors of the model that it wraps


def describe_to(channel: JsonChannel, model: Any, weights: Weights, tokenizer: Any) -> None:
    """Send the archive of a Hugging Face model to the learner. Do nothing for other kinds of model.
    Raises ChannelClosed.
    """
    model = _unwrapped(model)
    if not (
        _is_instance_of(model, "transformers", "PreTrainedModel")
        or _is_instance_of(model, "peft", "PeftModel")
    ):
        return
    try:
        with tempfile.TemporaryFile() as file, tempfile.TemporaryDirectory() as folder:
            try:
                archive.write(file, saved_as(model, weights, tokenizer, Path(folder)))
            # The libraries, and the model's own code, may raise any type of error.
            except Exception as error:
                reason = str(error) or type(error).__name__
                say(f"this model cannot be exported as a folder: {reason}. Save it in the script")
                file.seek(0)
                file.truncate()
                archive.write_refusal(file, reason)  # so that a later export can name the reason
            file.flush()
            channel.send("folder", segments=[file.fileno()])
    except OSError as error:
        say(f"this model cannot be exported as a folder: {error}. Set TMPDIR to a place with room")


def saved_as(model: Any, weights: Weights, tokenizer: Any, folder: Path) -> archive.Saved:
    """Work out which tensors and files the library would save for `model`.

    The small files, such as config.json, are written to the empty `folder`. `weights` has the names
    of the exchanged tensors. Raises ValueError if the saved tensors cannot all be taken from the
    model's exchanged and frozen tensors.
    """
    import torch

    state = {unwrapped_name(model, k): v for k, v in model.state_dict(keep_vars=True).items()}
    state = {name: value for name, value in state.items() if isinstance(value, torch.Tensor)}
    exchanged = [name for name, _ in (*weights.parameters, *weights.buffers)]
    # The library gets *stand-ins*: tensors without values, on the device `meta`. So it neither
    # copies weights nor gathers them from other processes. It returns the stand-ins under their
    # saved names, and the `id()` of each leads back to its original.
    meta_state, model_name_by_meta_id = _stand_ins(state, exchanged)
    has_adapter = _is_instance_of(model, "peft", "PeftModel") or getattr(
        model, "_hf_peft_config_loaded", False
    )
    if has_adapter:
        tensors_by_saved_name = _adapter_tensors(model, meta_state, exchanged, folder)
    else:
        tensors_by_saved_name = _full_model_tensors(model, meta_state, folder)
    # A tensor that is none of the stand-ins was computed by the library. The learner could not
    # repeat that computation when it exports the model.
    if computed_names := [
        name
        for name, tensor in tensors_by_saved_name.items()
        if id(tensor) not in model_name_by_meta_id
    ]:
        raise ValueError(f"its library computes {computed_names[0]} when it saves")
    # By saved name: the tensor's name in the model (`source`), and the real tensor.
    tensors = {
        name: (source := model_name_by_meta_id[id(t)], state[source])
        for name, t in tensors_by_saved_name.items()
    }
    frozen_names = frozenset(source for source, _ in tensors.values()).difference(exchanged)
    # `to_local` marks a DTensor, of which this process has only a shard.
    if sharded_names := [name for name in frozen_names if hasattr(state[name], "to_local")]:
        raise ValueError(f"the frozen tensor {min(sharded_names)} is divided among processes")
    if tokenizer is not None:
        tokenizer.save_pretrained(str(folder))
    files = sorted(path for path in folder.iterdir() if path.is_file())
    for path in sorted(set(folder.iterdir()).difference(files)):
        say(f"an exported folder will lack the tokenizer's folder {path.name}")
    return archive.Saved(ADAPTER if has_adapter else MODEL, tensors, frozen_names, files)


def _stand_ins(state: State, exchanged: list[str]) -> tuple[State, dict[int, str]]:
    """Return stand-ins for `state`, and the name of each one's original by the stand-in's `id()`.

    A tied tensor has several names, which share one stand-in. The map has its canonical name: the
    name under which it is exchanged, or else its first name.
    """
    import torch

    canonical_name_by_id: dict[int, str] = {}
    for name in (*exchanged, *state):
        canonical_name_by_id.setdefault(id(state[name]), name)
    meta_tensors = {
        key: torch.empty(state[name].shape, dtype=state[name].dtype, device="meta")
        for key, name in canonical_name_by_id.items()
    }
    meta_state = {name: meta_tensors[id(tensor)] for name, tensor in state.items()}
    return meta_state, {id(meta_tensors[key]): name for key, name in canonical_name_by_id.items()}


def _full_model_tensors(model: Any, state: State, folder: Path) -> State:
    """Return the tensors that `save_pretrained` writes for a model without an adapter, by their
    saved names. Also write the model's configuration to `folder`.
    """
    if getattr(model, "hf_quantizer", None) is not None:
        raise ValueError("it is quantized")
    config = copy.deepcopy(model.config)
    # Older releases of transformers call this setting `torch_dtype`.
    setattr(config, "dtype" if hasattr(config, "dtype") else "torch_dtype", model.dtype)
    # FSDP2 gives the model a subclass whose name begins with "FSDP".
    config.architectures = [type(model).__name__.removeprefix("FSDP")]
    if getattr(model, "_auto_class", None) is not None:  # the model's own code is saved with it
        from transformers.dynamic_module_utils import custom_object_save

        custom_object_save(model, str(folder), config=config)
    config.save_pretrained(folder)
    if model.can_generate():
        model.generation_config.save_pretrained(folder)
    # transformers restores its own ties between weights when it loads a model, so such a weight is
    # saved only once. Weights that the script has tied must be saved under every name.
    tied = getattr(model, "all_tied_weights_keys", None) or {}
    unsaved_names = {
        name for name, tied_to in tied.items() if state.get(name) is state.get(tied_to)
    }
    unsaved_names.update(getattr(model, "_keys_to_ignore_on_save", None) or ())
    return _with_published_names(model, {k: v for k, v in state.items() if k not in unsaved_names})


def _with_published_names(model: Any, state: State) -> State:
    """Rename the tensors as transformers 5 does when it saves: to the names with which the model
    was published, which other programs expect.

    If that conversion would also split or join tensors, `state` is returned unchanged. transformers
    can load the model's internal names too.
    """
    try:
        from transformers.core_model_loading import revert_weight_conversion

        published: State = revert_weight_conversion(model, dict(state))
    # Transformers 4 lacks the function, and some conversions fail on tensors without values.
    except (ImportError, NotImplementedError, RuntimeError):
        return state
    are_only_renamed = sorted(map(id, published.values())) == sorted(map(id, state.values()))
    return published if are_only_renamed else state


def _adapter_tensors(model: Any, state: State, exchanged: list[str], folder: Path) -> State:
    """Return the tensors that PEFT saves for the active adapter, by their saved names. Also write
    the adapter's configuration to `folder`.

    If the script also trains tensors of the pretrained model, PEFT would not save them, although it
    can load them. So these tensors are added.
    """
    import peft

    # Either a PeftModel wraps the model, or transformers has loaded the adapter into the model.
    is_wrapped = isinstance(model, peft.PeftModel)
    active = model.active_adapters if is_wrapped else model.active_adapters()
    inactive_adapters = set(model.peft_config) - {active[0]}
    if len(active) > 1 or any(
        inactive_adapters.intersection(name.split(".")) for name in exchanged
    ):
        raise ValueError("it trains several adapters")
    base = model.get_base_model() if is_wrapped else model
    # Complete the configuration as PEFT's `save_pretrained` does.
    config = copy.copy(model.peft_config[active[0]])
    config.base_model_name_or_path = config.base_model_name_or_path or base.name_or_path or None
    config.inference_mode = True
    auto_mapping = {
        "base_model_class": type(base).__name__,
        "parent_library": type(base).__module__,
    }
    config.save_pretrained(
        str(folder), auto_mapping_dict=None if config.task_type else auto_mapping
    )
    tensors_by_saved_name: State = peft.get_peft_model_state_dict(
        model, dict(state), active[0], save_embedding_layers=_is_resized(base)
    )
    if config.is_prompt_learning:
        # PEFT computes the prompt embeddings when it saves. If they correspond to a single trained
        # tensor, save that tensor instead.
        prompts = [state[name] for name in exchanged if name.startswith("prompt_encoder.")]
        if [prompt.shape for prompt in prompts] == [
            tensors_by_saved_name["prompt_embeddings"].shape
        ]:
            tensors_by_saved_name["prompt_embeddings"] = prompts[0]
    saved_ids = set(map(id, tensors_by_saved_name.values()))
    tensors_by_saved_name |= {
        name: state[name] for name in exchanged if id(state[name]) not in saved_ids
    }
    return (
        tensors_by_saved_name
        if is_wrapped
        else {PEFT_PREFIX + name: tensor for name, tensor in tensors_by_saved_name.items()}
    )


def _is_resized(base: Any) -> bool:
    """Check whether the script has changed the size of the vocabulary. If so, the embeddings must
    be saved with the adapter.
    """
    size = getattr(getattr(base, "config", None), "vocab_size", None)
    if not size or not base.name_or_path:
        return False
    try:
        loaded = type(base.config).from_pretrained(base.name_or_path, local_files_only=True)
    # The original size is unknown. Saving the embeddings only makes the file larger.
    except (OSError, ValueError):
        return True
    return bool(loaded.vocab_size != size)


def _unwrapped(model: Any) -> Any:
    """The module inside wrappers such as DistributedDataParallel and torch.compile's."""
    for kind, inner in INNER_ATTRIBUTES.items():
        if _is_instance_of(model, "torch", kind) or _is_instance_of(model, "deepspeed", kind):
            return _unwrapped(getattr(model, inner))
    return model


def _is_instance_of(model: Any, library: str, kind: str) -> bool:
    """Like `isinstance` for the class named `kind`, without importing its `library`."""
    return any(
        ancestor.__name__ == kind and ancestor.__module__.partition(".")[0] == library
        for ancestor in type(model).__mro__
    )
