"""Writes a run's provenance into an exported model file, signs the file, and verifies such files.

The file stays plain safetensors. Its metadata get two more keys:

- `gossipd.seal`, the first key of the header, has the *seal*: the SHA-256 of the file with zeros in
  place of the seal, followed by the exporter's signature of that hash, as hex digits. So no byte
  can change unnoticed;
- `gossipd.record` has the sites' signed statements, and the certificates with which to check them.

The certificates need not be valid any more: a model outlives its network. A seal has no time, so
equal models give equal files.
"""

from __future__ import annotations

import hashlib
import json
import re
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Annotated, Any

import msgspec

from daemon.job.provenance.statements import (
    MAX_SIGNED_SITES,
    NOTICE,
    TOPIC,
    Provenance,
    ShortText,
    Signed,
)
from gossipd.system.files import whole_file
from learner.metadata.checkpoint_metadata import MAX_HEADER_BYTES, PREFIX_BYTES
from learner.metadata.model_hash import UNHASHED, model_sha256
from overlay.identity.certificates import (
    BadCertificate,
    Certified,
    Chain,
    authority_key,
    check_chain,
    read_chain,
)
from overlay.identity.ids import SIGNATURE_BYTES, id_of_key
from overlay.identity.keys import is_signed
from overlay.membership.signatures import Signer

FORMAT = 1
SEAL = "gossipd.seal"
PROVENANCE = "gossipd.record"
METADATA = "__metadata__"
EXPORT = "export"  # the purpose that the seal's signature names
# The seal has a fixed position in the file, right after these bytes of the header.
BEFORE_SEAL = f'{{"{METADATA}":{{"{SEAL}":"'.encode()
SEAL_AT = PREFIX_BYTES + len(BEFORE_SEAL)
# The seal has a SHA-256 and a signature, with two hex digits for each byte.
SEAL_BYTES = 2 * (32 + SIGNATURE_BYTES)
PIECE_BYTES = 1 << 20

NO_PROVENANCE = (
    "it has no provenance: it is damaged, of gossipd before 0.3, or no model of a run. A site can"
    " export a run's model again: gossipctl model export FILE RUN"
)
UNSIGNED = (
    "its network has no certificates (--insecure), so it has no signatures and anybody could have"
    " written it"
)
CHANGED = "it was changed after its export, or damaged. Ask its site for the file again"


class NotVerified(Exception):
    """A file cannot be verified. The message completes the sentence "FILE is not verified: …"."""


class Enclosed(msgspec.Struct, frozen=True):
    """The value of the metadata key `gossipd.record`.

    `authority` is empty in a network without certificates. `chain` is the exporter's. The last
    three fields are those of the `Provenance`.
    """

    format: int
    authority: bytes
    chain: Chain
    run: ShortText
    model_sha256: ShortText
    signed: Annotated[tuple[Signed, ...], msgspec.Meta(max_length=MAX_SIGNED_SITES + 1)]


@dataclass(frozen=True, slots=True)
class Verified:
    """The result of verifying a file.

    - `model_sha256`: the hash of the file's tensors. It can differ from the hash of the run's final
      model, which is in `provenance`.
    - `network`: the network's id.
    - `exporter`: the member that signed the file.

    In a network without certificates, `network` is '' and `exporter` is None.
    """

    model_sha256: str
    provenance: Provenance
    network: str
    exporter: Certified | None


def seal(
    path: Path,
    provenance: Provenance,
    signer: Signer,
    on_progress: Callable[[int, int], None] = lambda done_bytes, size_bytes: None,
) -> int:
    """Put a provenance into an exported file and sign it, atomically. Returns the file's size in
    bytes. Raises OSError, and ValueError for a file that is not safetensors."""
    # `word(purpose, fields)` signs the fields, and returns this peer's chain and the signature.
    # Only the chain is needed here.
    chain, _ = signer.word(EXPORT, ())
    enclosed = Enclosed(
        format=FORMAT,
        authority=signer.authority,
        chain=chain,
        run=provenance.run,
        model_sha256=provenance.model_sha256,
        signed=provenance.signed,
    )
    temporary_path = path.with_name(f".{path.name[:200]}.sealed")
    # `whole_file` writes a temporary file, which replaces `path` at the end of the block. `source`
    # is closed before that, because Windows cannot replace an open file.
    with (
        whole_file(path, sync="nothing", unfinished=temporary_path) as file,
        path.open("rb") as source,
    ):
        shutil.copymode(path, temporary_path)
        header = _header(source)
        new_keys = {SEAL: "0" * SEAL_BYTES, PROVENANCE: msgspec.json.encode(enclosed).decode()}
        # The new keys are unpacked twice: first so that the seal is the first key, and last so that
        # they replace the values of an earlier export.
        metadata = {**new_keys, **header.pop(METADATA, {}), **new_keys}
        header_bytes = json.dumps({METADATA: metadata, **header}, separators=(",", ":")).encode()
        # Pad the header, so that the tensors' values begin at a multiple of 8.
        header_bytes += b" " * (-len(header_bytes) % 8)
        beginning = len(header_bytes).to_bytes(PREFIX_BYTES, "little") + header_bytes
        file.write(beginning)
        sha256 = hashlib.sha256(beginning)  # the seal is still zeros, as `_file_sha256` has it
        size = len(beginning) + path.stat().st_size - source.tell()
        while piece := source.read(PIECE_BYTES):
            file.write(piece)
            sha256.update(piece)
            on_progress(file.tell(), size)
        digest = sha256.hexdigest()
        _, signature = signer.word(EXPORT, (digest,))
        file.seek(SEAL_AT)
        file.write((digest + signature.hex()).encode())
    return size


def verify(path: Path) -> Verified:
    """Check an exported file. Raises NotVerified, OSError."""
    with path.open("rb") as file:
        beginning = file.read(SEAL_AT + SEAL_BYTES)
        if beginning[PREFIX_BYTES:SEAL_AT] != BEFORE_SEAL:
            raise NotVerified(NO_PROVENANCE)
        seal_text = beginning[SEAL_AT:].decode("latin-1")
        digest = _file_sha256(file)
        if re.fullmatch(f"{digest}[0-9a-f]{{{2 * SIGNATURE_BYTES}}}", seal_text) is None:
            raise NotVerified(CHANGED)
        try:
            # The hash is right. But anybody can compute one, so check the signatures too.
            file.seek(0)
            header = _header(file)
            metadata = header.pop(METADATA)
            text = metadata[PROVENANCE]
            if json.loads(text)["format"] != FORMAT:
                raise NotVerified(
                    "its provenance is of a later version of gossipd; upgrade this one"
                )
            enclosed = msgspec.json.decode(text, type=Enclosed)
            signature = bytes.fromhex(seal_text[len(digest) :])
            network, exporter = _check(enclosed, digest, signature)
            provenance = Provenance(enclosed.run, enclosed.model_sha256, enclosed.signed)
            # Called only to decode every statement; an invalid statement raises an error.
            provenance.to_json()
            unhashed = json.loads(metadata.get(UNHASHED, "[]"))
            hashed = {name: tensor for name, tensor in header.items() if name not in unhashed}
            return Verified(_tensors_sha256(file, hashed), provenance, network, exporter)
        except (BadCertificate, ValueError, KeyError, TypeError, OverflowError, RecursionError):
            raise NotVerified(f"its provenance or its header is not valid, so {CHANGED}") from None


def _check(enclosed: Enclosed, digest: str, signature: bytes) -> tuple[str, Certified | None]:
    """Verify all signatures, and return the network's id and the exporter. Raises NotVerified,
    BadCertificate."""
    # A network without certificates signs nothing, so the file must have no signature or chain.
    if not enclosed.authority:
        if any(signature) or enclosed.chain or any(signed.chain for signed in enclosed.signed):
            raise NotVerified(CHANGED)
        return "", None
    network = id_of_key(authority_key(enclosed.authority))
    for signed in enclosed.signed:
        # A statement was signed as a notice, which has these fields.
        fields = (signed.peer, TOPIC, enclosed.run, signed.text, signed.at)
        author = author_of(enclosed.authority, signed.chain, signed.signature, NOTICE, fields)
        if author.peer_id != signed.peer:
            raise NotVerified("a statement in it is signed in the name of another member")
    if len({signed.peer for signed in enclosed.signed}) < len(enclosed.signed):
        raise NotVerified("it has two statements of one member")
    return network, author_of(enclosed.authority, enclosed.chain, signature, EXPORT, (digest,))


def author_of(
    authority: bytes, chain: Chain, signature: bytes, purpose: str, fields: tuple[Any, ...]
) -> Certified:
    """Return the member that has signed these `fields`. Raises NotVerified, BadCertificate."""
    network = id_of_key(authority_key(authority))
    # Check the chain as of its first valid moment, because it may have expired since.
    member = check_chain(chain, authority, read_chain(chain).begins_at)
    if not is_signed(member.public_key, signature, purpose, network, fields):
        raise NotVerified(f"a signature is wrong, so {CHANGED}")
    return member


def _header(file: IO[bytes]) -> dict[str, Any]:
    """Read the safetensors header at the beginning of a file, and leave the file at the tensors'
    values. Raises ValueError.
    """
    size = int.from_bytes(file.read(PREFIX_BYTES), "little")
    header = json.loads(file.read(size)) if size <= MAX_HEADER_BYTES else None
    if not isinstance(header, dict):
        raise ValueError("it is no safetensors file")
    return header


def _file_sha256(file: IO[bytes]) -> str:
    """Hash the whole file, with zeros in the place of its seal."""
    file.seek(0)
    digest = hashlib.sha256(file.read(SEAL_AT + SEAL_BYTES)[:SEAL_AT] + b"0" * SEAL_BYTES)
    while piece := file.read(PIECE_BYTES):
        digest.update(piece)
    return digest.hexdigest()


def _tensors_sha256(file: IO[bytes], header: dict[str, Any]) -> str:
    """Hash the tensors of a `file` whose `header` has just been read. Raises ValueError, KeyError,
    TypeError."""
    start = file.tell()

    def pieces(begin: int, end: int) -> Iterator[bytes]:
        """Yield the bytes of one tensor. The offsets count from the end of the header."""
        if not 0 <= begin <= end:
            raise ValueError("no range of bytes")
        file.seek(start + begin)
        for at in range(begin, end, PIECE_BYTES):
            size = min(PIECE_BYTES, end - at)
            piece = file.read(size)
            if len(piece) < size:
                raise ValueError("it is shorter than its header says")
            yield piece

    return model_sha256(
        {
            name: (tensor["shape"], pieces(*tensor["data_offsets"]))
            for name, tensor in header.items()
        }
    )
