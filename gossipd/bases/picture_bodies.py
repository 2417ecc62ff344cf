"""Loads a base for pictures: its body, and the functions that convert a picture to its input."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import safetensors.torch
from torch import Tensor

from gossipd.bases.bodies import LOCAL, Body, network_in, refuse_spare, refuse_unloaded
from gossipd.bases.contents import settings
from gossipd.bases.libraries import imported
from gossipd.bases.pin import BaseError

if TYPE_CHECKING:
    from PIL.Image import Image

# The settings of timm that say how a picture is prepared.
DATA_CONFIG_KEYS = ("input_size", "interpolation", "mean", "std", "crop_pct", "crop_mode")
# A picture's long side is cut to this multiple of its short side. The libraries enlarge the short
# side before they crop, which would make a thin strip huge.
MAX_ASPECT = 32


@dataclass(frozen=True, slots=True)
class Views:
    """Two functions that convert a picture to float32 [channels, height, width].

    - `published` does it as the base's authors do, usually by cropping the middle;
    - `whole` resizes the whole picture, without cropping.
    """

    published: Callable[[Image], Tensor]
    whole: Callable[[Image], Tensor]


def of_timm(folder: Path, weights: Sequence[str]) -> tuple[Body, Views]:
    """Load a model of timm from the safetensors files `weights`. The network is built from the
    architecture's name, because timm's own loader would also accept pickles.
    """
    timm = imported("timm")
    config = settings(folder, "config.json")
    name = str(config["architecture"])
    pretrained = config.get("pretrained_cfg", config)  # older files have these keys at the top
    # A name such as "hf-hub:…" would make timm load another model.
    if ":" in name or not timm.is_model(name):
        raise BaseError(f"timm {timm.__version__} has no {name!r:.80}; run pip install -U timm")
    data_config = {key: pretrained[key] for key in DATA_CONFIG_KEYS if key in pretrained}
    options = dict(config.get("model_args") or {})
    if "input_size" in data_config:
        data_config["input_size"] = tuple(data_config["input_size"])
        options.setdefault("in_chans", data_config["input_size"][0])
    if pooling := config.get("global_pool"):
        options.setdefault("global_pool", pooling)
    # Build the network with its head, and remove the head afterwards. Some networks also lack the
    # layer before the head if they are built without one.
    options["num_classes"] = config.get("num_classes", pretrained.get("num_classes", 0))
    network = timm.create_model(
        name, pretrained=False, pretrained_cfg_overlay=data_config, **options
    )
    names_with_head = set(network.state_dict())
    if options["num_classes"]:
        network.reset_classifier(0)

    tensors: dict[str, Tensor] = {}
    for file in weights:
        tensors |= safetensors.torch.load_file(folder / file)
    # A model that transformers has saved has this prefix before timm's names.
    tensors = {key.removeprefix("timm_model."): value for key, value in tensors.items()}
    shapes = {key: value.shape for key, value in network.state_dict().items()}
    fitting = {key: value for key, value in tensors.items() if shapes.get(key) == value.shape}
    # No tensor of the network may stay random, and only the head's tensors may stay unused.
    # BatchNorm's counter of batches may be missing, because the features do not depend on it.
    refuse_unloaded([key for key in shapes.keys() - fitting if "num_batches_tracked" not in key])
    heads = network.pretrained_cfg.get("classifier") or ()
    refuse_spare([key for key in tensors.keys() - names_with_head if not key.startswith(heads)])
    network.load_state_dict(fitting, strict=False)
    return Body(network), _timm_views(timm, network)


def _timm_views(timm: Any, network: Any) -> Views:
    data_config = timm.data.resolve_model_data_config(network)
    transform = timm.data.create_transform(**data_config)
    mode = _mode(data_config["input_size"][0])
    resize = timm.data.create_transform(**data_config | {"crop_pct": 1.0, "crop_mode": "squash"})
    return Views(
        published=lambda picture: transform(_bounded(picture).convert(mode)),
        whole=lambda picture: resize(picture.convert(mode)),
    )


class _PooledPictures(Body):
    """The body for a model of transformers."""

    def pooled(self, x: Tensor) -> Tensor:
        """Use the pooled output, or else the class token, or else the mean over all positions."""
        outputs = self.network(pixel_values=x, return_dict=True)
        if (pooled := outputs.get("pooler_output")) is not None:
            return pooled.flatten(1)  # type: ignore[no-any-return]
        states: Tensor = outputs["last_hidden_state"]
        if states.ndim == 4:  # [n, channels, height, width]; else [n, tokens, features]
            return states.mean((2, 3))
        has_class_token = hasattr(getattr(self.network, "embeddings", None), "cls_token")
        return states[:, 0] if has_class_token else states.mean(1)


def of_transformers(folder: Path) -> tuple[Body, Views]:
    """Load a model of transformers. If the model reads both pictures and texts, as CLIP does, only
    its encoder for pictures is loaded.
    """
    transformers = imported("transformers")
    config = transformers.AutoConfig.from_pretrained(folder, **LOCAL)
    config = getattr(config, "vision_config", None) or config
    if hasattr(config, "mask_ratio"):
        config.mask_ratio = 0.0  # a masked autoencoder would hide random patches
    network = network_in(folder, transformers.AutoModel, config)
    processor: Any = transformers.AutoImageProcessor.from_pretrained(folder, **LOCAL)
    mode = _mode(getattr(config, "num_channels", 3))

    def prepare(picture: Image) -> Tensor:
        processed = processor(images=_bounded(picture).convert(mode), return_tensors="pt")
        pixels: Tensor = processed["pixel_values"][0]
        return pixels.float()

    from PIL.Image import Resampling, new

    # A wide and a tall picture must get the same shape, so that pictures can form a batch.
    shape = prepare(new(mode, (64, 48))).shape
    if shape != prepare(new(mode, (48, 64))).shape:
        raise BaseError(
            "its image processor gives pictures of different sizes; set a height and a width in"
            " preprocessor_config.json"
        )
    scaler = copy.copy(processor)
    # Only normalize. Resizing is off too, because ConvNeXt's processor crops while it resizes.
    scaler.do_resize = scaler.do_center_crop = False

    def whole(picture: Image) -> Tensor:
        small = picture.convert(mode).resize((shape[-1], shape[-2]), Resampling.BICUBIC)
        pixels: Tensor = scaler(images=small, return_tensors="pt")["pixel_values"][0]
        return pixels.float()

    return _PooledPictures(network), Views(prepare, whole)


def _mode(channels: int) -> str:
    """Return Pillow's name for grey or colour pictures."""
    if channels not in (1, 3):
        raise BaseError(f"it reads {channels} channels; take a base for grey or colour pictures")
    return "L" if channels == 1 else "RGB"


def _bounded(picture: Image) -> Image:
    """Crop a picture to its middle if its aspect ratio exceeds MAX_ASPECT."""
    width, height = (min(side, MAX_ASPECT * min(picture.size)) for side in picture.size)
    if (width, height) == picture.size:
        return picture
    left = (picture.width - width) // 2
    top = (picture.height - height) // 2
    return picture.crop((left, top, left + width, top + height))
