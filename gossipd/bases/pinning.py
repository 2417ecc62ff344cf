"""Makes the pin of a base from its name on the hub, or from a folder.

A base is pinned only after it has computed features on this machine. So the leader learns of a
fault before other peers are asked to approve the job.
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

# The E5 models were trained with a prefix before each text. Their authors recommend E5_PREFIX for
# computing features.
E5 = re.compile(r"(^|[/_-])e5-(small|base|large)(?!.*instruct)", re.I)
E5_PREFIX = "query: "


def pin(written: str, *, bases_dir: Path | None = None, say: Say | None = None) -> Base:
    """Pin a base, and copy its files into `bases_dir`, by default the user's cache.

    `written` is the job's setting `model.base`: a name on the Hugging Face Hub, or a folder. If the
    hub is unreachable, a copy in Hugging Face's cache is used. This imports torch. Raises BaseError
    (hub.Unreachable if the hub is the reason), OSError.
    """
    from gossipd.bases.encoder import Encoder

    try:
        if is_folder(written):
            folder = Path(os.path.expanduser(written))
            listed = None
        else:
            folder, listed = _from_hub(written, say)
        # The real width is known only after the base has run, below.
        base = described(folder, width=1, licence=listed.licence if listed else "")
        if listed is not None:
            base = replace(base, gated=listed.gated)
        base = replace(base, width=Encoder.of(folder, prefix=base.prefix).width)
    except BaseError as error:
        raise type(error)(f"the base {printable(written)} cannot be used: {error}") from error
    # Both calls store a copy of the base: `find` in the user's cache, and `take` in `bases_dir`.
    if bases_dir is None:
        find(base, [folder])
    else:
        take(bases_dir, base, [folder])
    return base


def described(folder: Path, *, width: int, licence: str = "") -> Base:
    """Build the pin of the files in a folder, without running the model. `width` is its number of
    features. Raises BaseError, OSError.
    """
    contents = contents_of(folder)
    path = Path(os.path.abspath(folder)).as_posix()
    name = name_of(path)
    # In Hugging Face's cache, the path ends in models--OWNER--MODEL/snapshots/REVISION, and
    # `snapshot[2]` is the REVISION. If OWNER/MODEL is no valid name on the hub, then `name` is the
    # REVISION too. Such a base counts as a plain folder, which has no revision.
    snapshot = SNAPSHOT.fullmatch(path)
    revision = snapshot[2] if snapshot and name != snapshot[2] else ""
    card = folder / "README.md"
    card_text = card.read_text("utf-8", "replace") if card.is_file() else ""
    prefix = _prefix(folder, name, card_text) if contents.kind == TEXTS else ""
    licence = licence or _licence(card_text)
    # The users of a *gated* model must accept its terms. Without the hub, only the keys
    # `extra_gated_…` in its model card show that.
    gated = bool(re.search("^extra_gated_", _front_matter(card_text), re.MULTILINE))
    # If the folder is a copy of a stored base, keep what its pin says.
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
        revision=revision,
        prefix=prefix,
        gated=gated,
    )
    return Base.read(base.as_table())  # check the pin as other peers will


def _from_hub(name: str, say: Say | None) -> tuple[Path, hub.Listing | None]:
    """Download a model into Hugging Face's cache. Returns its folder, and the hub's listing. The
    listing is None if the hub is unreachable and a cached copy is used.
    """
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
    # The small JSON settings come first. They may show that the base cannot be used, which saves
    # downloading its weights and vocabularies.
    settings_files = [
        file for file in listed.files if FILE_NAME.fullmatch(file) and file.endswith(".json")
    ]
    settings_files = [
        file for file in settings_files if file not in ("tokenizer.json", "vocab.json")
    ]
    paths = [hub.download(name, listed.revision, file, say=say) for file in settings_files]
    # `min` finds the model's own folder, because its sub-folders sort after it. Without any file,
    # take a folder that does not exist; `contents_of` then says what the model lacks.
    folder = min((path.parent for path in paths), default=hub.cache() / "nothing")
    contents = contents_of(folder, listed.files)
    if not is_installed(contents.library):
        raise BaseError(f"it needs {contents.library}, which is not installed: {how_to_install()}")
    lacking = [file for file in contents.files if not (folder / file).exists()]
    if say is not None and lacking:
        size = megabytes(sum(hub.size(name, listed.revision, file, say=say) for file in lacking))
        say(f"downloading the base {name} ({size}) from {hub.address()}")
    model_card = ["README.md"] if "README.md" in listed.files else []
    for file in (*contents.files, *model_card):
        hub.download(name, listed.revision, file, say=say)
    return folder, listed


def _front_matter(card: str) -> str:
    """Return the YAML front matter of a model card, or ''."""
    return card.split("\n---", 1)[0] if card.startswith("---") else ""


def _licence(card: str) -> str:
    """Return the licence that a model card's front matter names, or ''."""
    front_matter = _front_matter(card)
    for key in ("license_name", "license"):
        if match := re.search(rf"^{key}:\s*(?:- )?['\"]?([\w .+-]+)", front_matter, re.MULTILINE):
            return match[1].strip()
    return ""


def _prefix(folder: Path, name: str, card: str) -> str:
    """Return the text that the base expects before each input text, or ''."""
    config = settings(folder, "config_sentence_transformers.json")
    prompts = config.get("prompts") if isinstance(config.get("prompts"), dict) else {}
    if prompt := prompts.get(str(config.get("default_prompt_name"))):
        return str(prompt)
    return E5_PREFIX if E5.search(name) or f'should start with "{E5_PREFIX}"' in card else ""
