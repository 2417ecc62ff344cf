"""`gossipctl verify FILE`: check a model or a study's answer, and say who made it. No daemon."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from cli.control.command import SHORT, Arguments, Commands, present
from cli.tables import pairs, table
from gossipd.client import REFUSED, ControlError, Target
from gossipd_study.report.contributions import one_source, records_of, rounds_of
from gossipd_study.report.signatures import who_signed

if TYPE_CHECKING:
    from gossipd.api.record import ModelPart
    from gossipd.api.study import StudyResults

MAX_ANSWER_BYTES = 64 << 20  # bounds the memory; an answer has kilobytes
NO_SITE = (
    "ATTENTION: the provenance names no site. The model is untrained, or was imported, or an"
    " earlier version of gossipd has trained it."
)
COMPARE = "Anybody can found a network: compare its id with the one that its sites have given you."


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "verify",
        "check an exported model or a study's answer, and show which sites made it",
        _verify,
        "gossipctl verify model.safetensors",
    )
    command.add_argument(
        "file", type=Path, help="a file of 'gossipctl model export' or 'gossipctl results --json'"
    )


def _verify(target: Target, arguments: Arguments) -> None:
    present(lambda: checked(arguments.file), shown, arguments, doing="checking")


def checked(path: Path) -> dict[str, Any]:
    """Check a file's signatures, and return what they prove. Raises ControlError."""
    from daemon.job.provenance.sealing import UNSIGNED, NotVerified, verify  # loads cryptography
    from gossipd_study.totals.signatures import verify_answer

    try:
        if text := _json_in(path):
            return verify_answer(text) | {"file": str(path)}
        verified = verify(path)
        if verified.exporter is None:
            raise NotVerified(UNSIGNED)
    except NotVerified as error:
        raise ControlError(REFUSED, f"{path} is not verified: {error}") from None
    except OSError as error:
        raise ControlError(REFUSED, f"cannot read {path}: {error.strerror or error}") from None
    provenance = verified.provenance
    same = [
        signed.part
        for signed in provenance.signed
        if signed.read().model_sha256 == verified.model_sha256
    ]
    known = {signed.peer: signed.part.name for signed in provenance.signed}
    exporter = verified.exporter.peer_id
    return provenance.to_json() | {
        "file": str(path),
        "network": verified.network,
        "exported_by": {
            "peer": exporter,
            "name": verified.exporter.site or known.get(exporter, ""),
        },
        "model_sha256": verified.model_sha256,
        "signed_by": sorted(part.name for part in same),
    }


def _json_in(path: Path) -> bytes:
    """Return the contents of a file that begins like a JSON object, or b''. Raises OSError."""
    with path.open("rb") as file:
        beginning = file.read(8)  # in a model, the header's length, which ends with zeros
        if not beginning.startswith(b"{") or b"\0" in beginning:
            return b""
        return beginning + file.read(MAX_ANSWER_BYTES)


def _shown_study(answer: dict[str, Any]) -> str:
    notes = [who_signed(cast("StudyResults", answer))]
    notes += [f"No issuer has certified the name {site}." for site in answer["uncertified"]]
    blocks = [
        f"The figures and notes in {answer['file']} are unchanged. Its in_short is not signed.",
        pairs([("network", answer["network"]), ("run", answer["run"])]),
        "\n".join([*notes, COMPARE]),
    ]
    return "\n\n".join(blocks)


def shown(answer: dict[str, Any]) -> str:
    """Format the answer of `gossipctl verify`."""
    if "signatures" in answer:
        return _shown_study(answer)
    exporter = answer["exported_by"]
    signers = ", ".join(answer["signed_by"]) or "no site"
    facts = [
        ("network", answer["network"]),
        ("run", answer["run"]),
        ("model SHA-256", answer["model_sha256"]),
        ("signed as final by", signers),
        ("privacy", _privacy(answer)),
        ("exported by", exporter["name"] or exporter["peer"][:SHORT]),
    ]
    blocks = [f"{answer['file']} is unchanged since its export.", pairs(facts)]
    inherited = f"INHERITED, UP TO {', '.join(answer['continues'])}"
    for title, parts in (("SITE", answer["sites"]), (inherited, answer["inherited"])):
        if parts:
            rows = [
                (part["name"], records_of(part), rounds_of(part), _note(part)) for part in parts
            ]
            blocks.append(table((title, "TRAINING RECORDS", "ROUNDS", ""), rows))
    notes = [f"The provenance may omit sites or data, because {gap}." for gap in answer["gaps"]]
    if answer["sites"] and not answer["signed_by"]:
        notes.append(
            "ATTENTION: no site has signed these tensors as the run's final model. They may be a"
            " best or an unfinished one, and lack some of these sites. Only the exporter vouches"
            " for them."
        )
    if not (answer["sites"] or answer["inherited"] or answer["gaps"]):
        notes.append(NO_SITE)
    return "\n\n".join([*blocks, "\n".join([*notes, COMPARE])])


def _privacy(answer: dict[str, Any]) -> str | None:
    if answer["delta"] is None:
        return None
    if answer["epsilon"] is None:
        return "the job is private, but the ε of the whole model is not known"
    return f"ε ≤ {answer['epsilon']:g} at δ = {answer['delta']:g}, with all runs that it continues"


def _note(part: ModelPart) -> str:
    whose = "an earlier member's" if part.get("model_sha256") else "its"
    notes = [] if part["has_ended"] else [f"{whose} last statement is missing"]
    if not part["is_certified"]:
        notes.append(f"named by itself, id {part['peer'][:SHORT]}")
    return "; ".join(notes + one_source(part))
