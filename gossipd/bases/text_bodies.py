"""Loads a base for texts, which is an encoder of transformers: its tokenizer and its body.

A text passes through these stages: `Tokenizer` -> token ids -> the network -> one state for each
token -> pooling -> optional dense layers -> features. A model of sentence-transformers lists its
pooling and later layers in modules.json. For any other model, the features are the mean of the
tokens' last hidden states, as in sentence-transformers.
"""

from __future__ import annotations

import math
import re
import sys
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

import safetensors.torch
import torch
from torch import Tensor, nn

from gossipd.bases.bodies import LOCAL, Body, network_in
from gossipd.bases.contents import EXAMPLES, T5, settings
from gossipd.bases.libraries import imported
from gossipd.bases.pin import BaseError
from gossipd.inputs.preparation import TEXT_TOKENS

PADDING = -1  # no token has this id, so one tensor holds both the tokens and their mask
MAX_TOKENS = 8192  # the most tokens in one input of the network, even if the base allows more
USUAL_TOKENS = 512  # if the base names no limit
# An upper bound on the characters of a token. So that a huge text is not tokenized whole, it is
# first cut to this many characters for each allowed token.
MAX_TOKEN_CHARACTERS = 100
# The pooling modes of sentence-transformers: the current name, and the name in older configs. The
# order is the order in which sentence-transformers concatenates them.
POOLINGS = {
    "cls": "cls_token",
    "max": "max_tokens",
    "mean": "mean_tokens",
    "mean_sqrt_len_tokens": "mean_sqrt_len_tokens",
    "weightedmean": "weightedmean_tokens",
    "lasttoken": "lasttoken",
}
ACTIVATIONS = {"Tanh": nn.Tanh, "Identity": nn.Identity, "ReLU": nn.ReLU, "GELU": nn.GELU}


class Tokenizer:
    """Converts texts to the ids of at most `limit` tokens; see `Encoder.prepare`."""

    def __init__(self, split: Any, *, limit: int, prefix: str, lowers: bool) -> None:
        """`split` is the tokenizer of transformers. `prefix` is put before each text, and `lowers`
        is true if texts are converted to lower case.
        """
        self._tokenize = split
        self.limit = limit
        self._prefix = prefix
        self._lowers = lowers

    def __call__(self, texts: Sequence[str], length: int | None = None) -> Tensor:
        """Return the texts' token ids as a tensor [texts, length], filled up with PADDING. Texts
        are cut to `length` tokens, and to `limit`. Without `length`, the longest text decides.
        """
        return padded(self._tokens(texts, min(length or self.limit, self.limit)), length)

    def windows(self, texts: Sequence[str]) -> list[list[list[int]]]:
        """Split each text into *windows*, which are lists of token ids short enough for the base.

        Only the first TEXT_TOKENS tokens of a text are used. They go into as few windows as
        possible, of about equal length. Each window has the special tokens and the prefix.
        """
        # Tokenize a sample text to see where the tokenizer adds special tokens. For BERT, that
        # gives [CLS] a [SEP], and so the mask [1, 0, 1].
        special = self._tokenize("a", return_special_tokens_mask=True)["special_tokens_mask"]
        prefix = self._tokenize(self._prefix.strip(), add_special_tokens=False)["input_ids"]
        # `before` and `after` count the tokens that every window repeats at its start and end. At
        # most half a window of the prefix is repeated, so that room for the text remains.
        before = special.index(0) + min(len(prefix), self.limit // 2)
        after = special[::-1].index(0)
        windows = []
        for row in self._tokens(texts, TEXT_TOKENS):
            if len(row) <= self.limit:
                windows.append([row])
                continue
            # With a limit of 5, [CLS] a b c d [SEP] becomes [CLS] a b [SEP] and [CLS] c d [SEP].
            content_tokens = len(row) - before - after
            window_count = math.ceil(content_tokens / (self.limit - before - after))
            slices = pairwise(
                before + content_tokens * part // window_count for part in range(window_count + 1)
            )
            windows.append(
                [row[:before] + row[a:b] + row[before + content_tokens :] for a, b in slices]
            )
        return windows

    def length(self, text: str) -> int:
        """The number of tokens of a whole text."""
        # This limit is so large that nothing is cut.
        return len(self._tokens([text], sys.maxsize // MAX_TOKEN_CHARACTERS)[0])

    def _tokens(self, texts: Sequence[str], limit: int) -> list[list[int]]:
        """Return at most `limit` token ids for each text, with the prefix and special tokens."""
        texts = [(self._prefix + text).strip()[: limit * MAX_TOKEN_CHARACTERS] for text in texts]
        # Replace lone surrogates, which are not valid UTF-8, by "?".
        texts = [text.encode(errors="replace").decode() for text in texts]
        texts = [text.lower() for text in texts] if self._lowers else texts
        return [*self._tokenize(texts, truncation=True, max_length=limit)["input_ids"]]


def padded(rows: Sequence[list[int]], length: int | None = None) -> Tensor:
    """Pad rows of token ids to int64 [n, length]. By default, the longest row gives the length."""
    length = length or max(1, *map(len, rows))
    return torch.tensor([row + [PADDING] * (length - len(row)) for row in rows])


class TextBody(Body):
    """The network of a base for texts. It takes token ids in any dtype that holds them exactly, so
    also as float32.

    If the attribute `trims` is true, a batch is first shortened to its longest text. That is
    faster, but impossible under torch.func.vmap.
    """

    def __init__(self, network: Any, poolings: Sequence[str], after: nn.Sequential) -> None:
        """`poolings` are keys of POOLINGS, and `after` has the layers that follow the pooling."""
        super().__init__(network)
        self.poolings = poolings
        self.after = after
        self.trims = True
        self._pad_token_id = getattr(network.config, "pad_token_id", None) or 0

    def pooled(self, x: Tensor) -> Tensor:
        """Compute the features [n, width] from the token ids `x` [n, tokens]."""
        if self.trims:
            x = x[:, : max(1, int((x != PADDING).sum(1).max()))]
        mask = (x != PADDING).long()
        tokens = x.long().masked_fill(x == PADDING, self._pad_token_id)
        # The network's first output is the last hidden state of each token.
        states = self.network(input_ids=tokens, attention_mask=mask, return_dict=True)[0]
        parts = [_pool(how, states, mask[..., None].to(states.dtype)) for how in self.poolings]
        features: Tensor = self.after(torch.cat(parts, 1))
        return features


def _pool(how: str, states: Tensor, mask: Tensor) -> Tensor:
    """Pool states [n, tokens, width] to [n, width]. The mask [n, tokens, 1] is 0 for padding."""
    if how == "cls":
        return states[:, 0]
    if how == "max":
        return states.masked_fill(mask == 0, -1e9).amax(1)
    # The other modes weight the tokens' states by the mask. The mask [1, 1, 1, 0] becomes
    # [1, 2, 3, 0] for "weightedmean", and [0, 0, 1, 0] for "lasttoken".
    if how == "weightedmean":
        mask = mask * mask.cumsum(1)
    elif how == "lasttoken":
        mask = mask * (mask.cumsum(1) == mask.sum(1, keepdim=True))
    count = mask.sum(1).clamp(min=1)
    return (states * mask).sum(1) / (count.sqrt() if how == "mean_sqrt_len_tokens" else count)


def of_transformers(folder: Path, prefix: str) -> tuple[Body, Tokenizer]:
    """Load a text encoder of transformers, and its tokenizer. Raises BaseError."""
    transformers = imported("transformers")
    config = transformers.AutoConfig.from_pretrained(folder, **LOCAL)
    # T5 has an encoder and a decoder. AutoModelForTextEncoding loads only the encoder.
    is_t5 = config.model_type in T5
    maker = transformers.AutoModelForTextEncoding if is_t5 else transformers.AutoModel
    network = network_in(folder, maker, config)
    library_tokenizer = transformers.AutoTokenizer.from_pretrained(folder, **LOCAL)
    if len(library_tokenizer) > (known := network.get_input_embeddings().num_embeddings):
        raise BaseError(
            f"its tokenizer has {len(library_tokenizer):,} tokens and its network {known:,}; save"
            " the model's own tokenizer into its folder"
        )
    # The configs' limit on tokens must not exceed the number of the network's position embeddings.
    sentence_config = settings(folder, "sentence_bert_config.json")
    limit = sentence_config.get("max_seq_length") or library_tokenizer.model_max_length
    if (max_positions := getattr(config, "max_position_embeddings", 0)) > 0:
        # RoBERTa and similar models number the positions from the id of their padding token on, so
        # they have fewer usable positions.
        table = getattr(getattr(network, "embeddings", None), "position_embeddings", None)
        skipped = getattr(table, "padding_idx", None)
        limit = min(limit, max_positions - (0 if skipped is None else skipped + 1))
    # transformers gives a huge `model_max_length` if a tokenizer has no limit.
    limit = USUAL_TOKENS if limit > 1e9 else min(int(limit), MAX_TOKENS)
    tokenizer = Tokenizer(
        library_tokenizer,
        limit=limit,
        prefix=prefix,
        lowers=bool(sentence_config.get("do_lower_case")),
    )
    return TextBody(network, *_stages(folder)), tokenizer


def _stages(folder: Path) -> tuple[list[str], nn.Sequential]:
    """Read modules.json, and return the pooling modes and the layers after the pooling."""
    poolings = ["mean"]
    after = nn.Sequential()
    stages = settings(folder, "modules.json", list)
    for stage in stages:
        # An entry looks like {"type": "sentence_transformers.models.Pooling", "path": "1_Pooling"}.
        # The path is the sub-folder with the stage's files.
        kind = str(stage["type"]).rpartition(".")[2]
        path = stage.get("path", "")
        is_known = str(stage["type"]).startswith("sentence_transformers.")
        if is_known and (kind, path) == ("Transformer", ""):
            continue  # this stage is the network itself, which the caller has loaded
        if is_known and kind == "Normalize" and stage is stages[-1]:
            continue  # `Body.forward` normalizes the features anyway
        if not (is_known and re.fullmatch(r"\d_(Pooling|Dense)", path) and path.endswith(kind)):
            raise BaseError(
                f"gossipd does not have its step {stage['type']!r:.80}; take a model {EXAMPLES}"
            )
        if not (stage_config := settings(folder, f"{path}/config.json")):
            raise BaseError(f"it lacks {path}/config.json; copy the base with its sub-folders")
        if kind == "Pooling":
            poolings = _poolings(stage_config)
        else:
            after.extend(_dense(folder / path, stage_config))
    return poolings, after


def _poolings(config: dict[str, Any]) -> list[str]:
    """Return the pooling modes that a Pooling stage's config selects. Raises BaseError.

    A current config names them in "pooling_mode". An older config has one flag for each mode.
    """
    named = config.get("pooling_mode") or [
        how for how, earlier in POOLINGS.items() if config.get(f"pooling_mode_{earlier}")
    ]
    named = [named] if isinstance(named, str) else named
    if not named or not set(named) <= POOLINGS.keys():
        raise BaseError(f"gossipd does not have its pooling {named!r:.80}; take another base")
    return [*named]


def _dense(folder: Path, config: dict[str, Any]) -> nn.Sequential:
    """Load a Dense stage from its folder: a linear layer and its activation. Raises BaseError."""
    activation = str(config.get("activation_function", "Tanh")).rpartition(".")[2]
    if activation not in ACTIVATIONS or not (folder / "model.safetensors").exists():
        raise BaseError(
            f"its {folder.name} needs model.safetensors and one of {', '.join(ACTIVATIONS)}; save"
            " it again with sentence-transformers"
        )
    tensors = safetensors.torch.load_file(folder / "model.safetensors")
    outputs, inputs = tensors["linear.weight"].shape
    layer = nn.Linear(inputs, outputs, bias="linear.bias" in tensors)
    layer.load_state_dict({key.removeprefix("linear."): value for key, value in tensors.items()})
    return nn.Sequential(layer, ACTIVATIONS[activation]())
