"""Exported files with a record, as `gossipctl verify` judges them."""

import json

import msgspec
import pytest
import safetensors.torch
import torch

from cli.gossipctl import main
from daemon.job.provenance.sealing import FORMAT, NotVerified, seal, verify
from daemon.job.provenance.statements import (
    NOTICE,
    TOPIC,
    Contributor,
    Provenance,
    Signed,
    Statement,
)
from learner.model import checkpoint
from overlay.membership.signatures import MemberSigner, NoSigner
from tests.overlay.authorities import Authority

RUN = "1-0123456789abcdef"


@pytest.fixture
def model():
    torch.manual_seed(0)
    return torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.BatchNorm1d(2))


@pytest.fixture
def file(tmp_path, model):
    checkpoint.export(path := tmp_path / "model.safetensors", model, {"classes": ["é", "b"]})
    return path


@pytest.fixture
def signers(tmp_path):
    authority = Authority(tmp_path)
    members = [authority.member() for _ in range(2)]
    return [MemberSigner(one.key, one.chain, authority.certificate) for one in members]


def signed(signer, *, peer="", run=RUN, **said):
    peer, text = peer or signer.certified.peer_id, msgspec.json.encode(Statement(**said)).decode()
    return Signed(peer, text, 5, *signer.word(NOTICE, (peer, TOPIC, run, text, 5)))


@pytest.fixture
def provenance(signers, model):
    final, gone = checkpoint.sha256(model), Contributor(name="c", peer="c", records=9, rounds=2)
    statements = (
        signed(signers[0], name="a", records=40, is_exact=True, rounds=3, model_sha256=final),
        signed(
            signers[1], name="b\x1b[2J", records=64, rounds=1, continues="0-0", inherited=(gone,)
        ),
    )
    return Provenance(RUN, final, statements)


@pytest.mark.study
def test_verify_names_the_network_the_sites_and_the_inherited_ones(
    file, provenance, signers, capsys
):
    seal(file, provenance, signers[0])
    assert main(["verify", str(file), "--json"]) == 0
    found = json.loads(capsys.readouterr().out)
    assert (found["network"], found["model_sha256"]) == (
        signers[0].network,
        provenance.model_sha256,
    )
    assert [(one["records"], one["rounds"]) for one in found["sites"]] == [(40, 3), (64, 1)]
    assert ([one["name"] for one in found["inherited"]], found["signed_by"]) == (["c"], ["a"])
    assert main(["verify", str(file)]) == 0
    text = capsys.readouterr().out
    assert all(word in text for word in ("about 64", "at least 1", "INHERITED, UP TO 0-0"))
    assert "\x1b" not in text


def test_sealing_tells_its_progress(file, provenance, signers, monkeypatch):
    monkeypatch.setattr("daemon.job.provenance.sealing.PIECE_BYTES", 8)
    told = []
    size = seal(file, provenance, signers[0], lambda *progress: told.append(progress))
    assert told[-1] == (size, size) == (file.stat().st_size, size)
    assert size - 8 <= told[-2][0] < size


def test_a_sealed_file_is_safetensors_with_all_that_it_had(file, provenance, signers, model):
    seal(file, provenance, signers[0])
    first = file.read_bytes()
    assert seal(file, provenance, signers[0]) == len(first)
    assert file.read_bytes() == first
    loaded = safetensors.torch.load_file(file)
    assert all(torch.equal(loaded[name], tensor) for name, tensor in model.state_dict().items())
    with safetensors.safe_open(file, "pt") as opened:
        assert json.loads(opened.metadata()["gossipd.inputs"]) == {"classes": ["é", "b"]}


def test_every_changed_byte_fails(file, provenance, signers):
    seal(file, provenance, signers[0])
    whole = file.read_bytes()
    places = [*range(300), *range(300, len(whole), 7), len(whole) - 1]
    changed = [whole[:at] + bytes([whole[at] ^ 1 << at % 7]) + whole[at + 1 :] for at in places]
    for data in (*changed, whole[:-1], whole + b" ", b""):
        file.write_bytes(data)
        with pytest.raises(NotVerified):
            verify(file)


def test_an_exporter_cannot_speak_for_other_sites(file, provenance, signers, tmp_path):
    own, other = provenance.signed
    (tmp_path / "other").mkdir()
    foreign = Authority(tmp_path / "other")
    member = foreign.member()
    for forged in (
        msgspec.structs.replace(other, text=other.text.replace("64", "65")),
        signed(signers[0], peer=other.peer, rounds=9),
        signed(signers[1], run="2-0123456789abcdef", rounds=9),
        signed(MemberSigner(member.key, member.chain, foreign.certificate), rounds=9),
        own,
    ):
        seal(file, Provenance(RUN, provenance.model_sha256, (own, forged)), signers[0])
        with pytest.raises(NotVerified):
            verify(file)


@pytest.mark.study
def test_other_tensors_than_the_final_ones_are_pointed_out(file, provenance, signers, capsys):
    checkpoint.export(file, torch.nn.Linear(2, 2))
    seal(file, provenance, signers[0])
    assert main(["verify", str(file)]) == 0
    assert "no site has signed these tensors" in capsys.readouterr().out


@pytest.mark.study
def test_files_without_signatures_are_not_verified(file, capsys):
    assert main(["verify", str(file)]) == 1
    seal(file, Provenance(RUN), NoSigner("a"))
    assert main(["verify", str(file)]) == main(["verify", str(file.parent)]) == 1
    errors = capsys.readouterr().err
    assert all(why in errors for why in ("has no provenance", "no certificates", "cannot read"))


def test_signed_statements_do_not_pass_without_their_authority(file, provenance):
    seal(file, provenance, NoSigner("a"))
    with pytest.raises(NotVerified):
        verify(file)


def test_a_record_of_a_later_format_asks_for_an_upgrade(file, provenance, signers, monkeypatch):
    with monkeypatch.context() as later:
        later.setattr("daemon.job.provenance.sealing.FORMAT", FORMAT + 1)
        seal(file, provenance, signers[0])
    with pytest.raises(NotVerified, match="upgrade this one"):
        verify(file)
