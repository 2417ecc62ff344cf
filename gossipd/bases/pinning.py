"""Make the pin of a base from its name on the hub, or from a folder.

A *base* is a pretrained encoder. Its *pin* lists the sizes and hashes of its files.

A base is pinned only after it has computed features here, so its author learns of a fault before
any owner is asked to approve it.
"""

from __future__ import annotations

import os
import re
from dataclasses import replace
from pathlib import Path

from gossipd.bases import hub
from gossipd.bases.contents import contents_of, names_in, settings
from gossipd.bases.libraries import how_to_install, is_installed
from gossipd.bases.pin import (
    FILE_NAME,
    MAX_TEXT,
    SNAPSHOT,
    TEXTS,
    Base,
    BaseError,
    File,
    is_folder,
    is_hub_name,
    megabytes,
    name_of,
)
from gossipd.bases.storage import Say, find, pin_in, sha256_of, take, wrong_files
from gossipd.messages import Message, Remedy
from gossipd.printable import printable

# The E5 models were trained with a prefix, and their authors ask for this one to get features.
E5 = re.compile(r"(^|[/_-])e5-(small|base|large)(?!.*instruct)", re.I)
E5_PREFIX = "query: "


def pin(written: str, *, bases_dir: Path | None = None, say: Say | None = None) -> Base:
    """Pin what `model.base` names, and put it into `bases_dir`, by default the user's. Without the
    hub, a model in Hugging Face's cache will do. Imports torch. Raises BaseError (hub.Unreachable
    if the hub is the reason), OSError."""
    from gossipd.bases.encoder import Encoder

    try:
        if is_folder(written):
            folder = Path(os.path.expanduser(written))
            listed = None
        else:
            folder, listed = _from_hub(written, say)
        base = described(folder, width=1, licence=listed.licence if listed else "")
        if listed is not None:
            base = replace(base, gated=listed.gated)
        base = replace(base, width=Encoder.of(folder, prefix=base.prefix).width)
    except BaseError as error:
        raise type(error)(f"the base {printable(written)} cannot be used: {error}") from error
    if bases_dir is None:
        find(base, [folder])
    else:
        take(bases_dir, base, [folder])
    return base


def described(folder: Path, *, width: int, licence: str = "") -> Base:
    """The pin of the files in a folder, without running them. Raises BaseError, OSError."""
    contents = contents_of(folder)
    path = Path(os.path.abspath(folder)).as_posix()
    name = name_of(path)
    cached = SNAPSHOT.fullmatch(path)
    card = folder / "README.md"
    card_text = card.read_text("utf-8", "replace") if card.is_file() else ""
    prefix = _prefix(folder, name, card_text) if contents.kind == TEXTS else ""
    licence = licence or _licence(card_text)
    # Without the hub, only the questions of the gate in the model card show that there is one.
    gated = bool(re.search("^extra_gated_", _head(card_text), re.MULTILINE))
    if (earlier := pin_in(folder)) and not wrong_files(folder, earlier):
        licence = earlier.licence
        prefix = earlier.prefix
        gated = earlier.gated
    base = Base(
        name=name,
        kind=contents.kind,
        library=contents.library,
        files=tuple(
            File(file, (folder / file).stat().st_size, sha256_of(folder / file))
            for file in contents.files
        ),
        width=width,
        licence=printable(licence)[:MAX_TEXT],
        revision=cached[2] if cached and name != cached[2] else "",
        prefix=prefix,
        gated=gated,
    )
    return Base.read(base.as_table())  # as other peers will


def _from_hub(name: str, say: Say | None) -> tuple[Path, hub.Listing | None]:
    """The folder of a model in Hugging Face's cache, and what the hub says of it, if it answers."""
    if not is_hub_name(name):
        raise BaseError("write a name on the hub as OWNER/MODEL, and a folder as ./NAME")
    try:
        listed = hub.listing(name, say=say)
    except hub.Unreachable as error:
        for folder in hub.snapshots(name):
            if any(file.endswith(".safetensors") for file in names_in(folder)):
                return folder, None
        raise hub.Unreachable(
            Message(
                f"{error}.",
                Remedy(
                    f"On another machine, run `hf download {name} --local-dir FOLDER`; copy the"
                    " folder here, and name ./FOLDER as the base",
                    page="Check this machine's connection",
                ),
            )
        ) from error
    # The settings come first: they may show that the weights are of no use.
    small = [file for file in listed.files if FILE_NAME.fullmatch(file) and file.endswith(".json")]
    small = [file for file in small if file not in ("tokenizer.json", "vocab.json")]
    paths = [hub.download(name, listed.revision, file, say=say) for file in small]
    folder = min((path.parent for path in paths), default=hub.cache() / "nothing")
    contents = contents_of(folder, listed.files)
    if not is_installed(contents.library):
        raise BaseError(f"it needs {contents.library}, which is not installed: {how_to_install()}")
    lacking = [file for file in contents.files if not (folder / file).exists()]
    if say is not None and lacking:
        size = megabytes(sum(hub.size(name, listed.revision, file, say=say) for file in lacking))
        say(f"downloading the base {name} ({size}) from {hub.address()}")
    for file in (*contents.files, *{"README.md"}.intersection(listed.files)):
        hub.download(name, listed.revision, file, say=say)
    return folder, listed


def _head(card: str) -> str:
    """The YAML lines with which a model card begins."""
    return card.split("\n---", 1)[0] if card.startswith("---") else ""


def _licence(card: str) -> str:
    """Return the licence that the head of a model card names, or ''."""
    head = _head(card)
    for key in ("license_name", "license"):
        if match := re.search(rf"^{key}:\s*(?:- )?['\"]?([\w .+-]+)", head, re.MULTILINE):
            return match[1].strip()
    return ""


def _prefix(folder: Path, name: str, card: str) -> str:
    """What the base expects before each text."""
    config = settings(folder, "config_sentence_transformers.json")
    prompts = config.get("prompts") if isinstance(config.get("prompts"), dict) else {}
    if prompt := prompts.get(str(config.get("default_prompt_name"))):
        return str(prompt)
    return E5_PREFIX if E5.search(name) or f'should start with "{E5_PREFIX}"' in card else ""
