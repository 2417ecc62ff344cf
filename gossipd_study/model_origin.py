"""Who has signed a model's file, and which of this user's sites may have trained it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from daemon.job.posting.posted_job import is_run_name
from daemon.job.provenance.sealing import CHANGED, NotVerified, verify
from daemon.storage.kept import CHECKPOINTS
from gossipd.api.model_use import ModelOrigin
from overlay.identity.keys import KeyUnusable, key_id, read_key

NOT_SIGNED = (
    "This file has no signature that can be checked, so anybody may have made or changed it. Ask"
    " its sender for a new export."
)
WAS_CHANGED = (
    "This file was changed or damaged after its export. Do not rely on its answers, and ask its"
    " sender for it again."
)
NOT_FINAL = (
    "No site has signed this model as its final one, so it may be unfinished. Only the site that"
    " exported it vouches for it."
)


@dataclass(frozen=True, slots=True)
class Provenance:
    """What the signatures in a model's file say of its training."""

    origin: ModelOrigin
    trainers: frozenset[str] | None = None  # peer ids; None if they are not all known
    continues: tuple[str, ...] = ()  # the earlier runs from whose model it started

    def run_folders(self, run: str, data_dirs: Sequence[Path]) -> list[str]:
        """List the checkpoint folders of those `data_dirs` that may have trained this run's model.

        A site that joins after the end has such a folder too, but has trained nothing."""
        folders: list[Path] = []
        for data_dir in filter(self._may_have_trained, data_dirs):
            for name in filter(is_run_name, (run, *self.continues)):  # the file gives the names
                folders += data_dir.glob(f"{CHECKPOINTS}/{name}")
                folders += data_dir.glob(f"jobs/*/{CHECKPOINTS}/{name}")
        return [str(folder) for folder in folders]

    def _may_have_trained(self, data_dir: Path) -> bool:
        try:
            key = read_key(data_dir / "identity.pem")
        except (KeyUnusable, OSError):
            return True
        return key is None or self.trainers is None or key_id(key) in self.trainers


def provenance_of(file: Path) -> Provenance:
    """Check a file's signatures, as `gossipctl verify` does. Raises OSError."""
    try:
        verified = verify(file)
    except NotVerified as error:
        return _unverified(WAS_CHANGED if error.args == (CHANGED,) else NOT_SIGNED)
    if verified.exporter is None:
        return _unverified(NOT_SIGNED)
    provenance = verified.provenance.to_json()
    trainers = [*provenance["sites"], *provenance["inherited"]]
    statements = verified.provenance.signed
    signers = [
        signed.part for signed in statements if signed.read().model_sha256 == verified.model_sha256
    ]
    warnings = [f"Further sites may have trained it, because {gap}." for gap in provenance["gaps"]]
    if not signers:
        warnings.append(NOT_FINAL)
    uncertified = {part.name for part in signers if not part.is_certified}
    uncertified |= {part["name"] for part in trainers if not part["is_certified"]}
    if uncertified:
        warnings.append(
            f"These sites have chosen their own names: {', '.join(sorted(uncertified))}."
        )
    names = {signed.peer: signed.part.name for signed in statements}
    origin: ModelOrigin = {
        "network": verified.network,
        "signed_by": sorted(part.name for part in signers),
        "trained_by": sorted({part["name"] for part in trainers}),
        "exported_by": verified.exporter.site or names.get(verified.exporter.peer_id, ""),
        "warnings": warnings,
    }
    is_complete = bool(trainers) and not provenance["gaps"]
    peers = frozenset(part["peer"] for part in trainers) if is_complete else None
    return Provenance(origin, peers, tuple(provenance["continues"]))


def _unverified(warning: str) -> Provenance:
    return Provenance(
        {"network": "", "signed_by": [], "trained_by": [], "exported_by": "", "warnings": [warning]}
    )
