"""No hash by which a member could guess a script's small tensors leaves its peer."""

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

from daemon.job.provenance.sealing import verify
from daemon.job.state.topics import FINAL
from learner.job.reading import job_from_table
from learner.protocol.messages import Configure
from tests.daemon.test_scripts import linked, script_job
from tests.gossipd.conftest import LearnerThread, Script

pytestmark = pytest.mark.gate


def network(*, prior=0.5, counts=(1, 1), base=1.0):
    model = nn.Sequential(nn.Linear(1, 1), nn.Linear(8, 8).requires_grad_(False))
    for weight in model.parameters():
        nn.init.constant_(weight, 0.0 if weight.requires_grad else base)
    model.prior = nn.Parameter(torch.tensor([prior, 1 - prior]), requires_grad=False)
    model.loss = nn.Module()
    model.loss.weight = nn.Parameter(torch.tensor([1 / prior, 1.0]), requires_grad=False)
    model.table = nn.Embedding.from_pretrained(torch.tensor([[prior], [1.0]]))
    model[0].bias.requires_grad_(False).fill_(prior)
    model.register_buffer("counts", torch.tensor(counts))
    return model


def described(folder, model):
    """Return all that a learner tells its daemon about a script's model, for other members."""
    folder.mkdir()
    learner = LearnerThread(folder)
    script = Script(folder, model)
    job = job_from_table({"model": {"name": "script"}}, source="test")
    command = Configure(
        job=job.to_json(),
        source="",
        data_dir="",
        part=0,
        checkpoint_dir=str(folder / "checkpoints"),
        resume=False,
        threads=0,
        script_socket=str(folder / "control.script"),
    )
    reply, description = learner.ask(command)
    learner.finish()
    script.ended()
    learner.close()
    return reply, bytes(description)


def test_a_models_description_depends_on_no_small_frozen_parameter(tmp_path):
    first = described(tmp_path / "a", network(prior=0.9))
    assert described(tmp_path / "b", network(prior=0.6)) == first
    other_base, _ = described(tmp_path / "c", network(prior=0.9, base=2.0))
    assert other_base.large_frozen != first[0].large_frozen


async def test_the_published_hash_of_a_model_does_not_depend_on_its_counts(peers, tmp_path):
    async with peers(certified=True) as start:
        ann, bob = await start("ann"), await start("bob")
        await linked(ann, bob)
        counts = {ann: (40, 2), bob: (17, 9)}
        scripts = [Script(peer.config.data_dir, network(counts=counts[peer])) for peer in counts]
        await ann.job.spreader.submit(script_job(min_peers=2))
        for peer, script in zip(counts, scripts, strict=True):
            await peer.until_state("finished")
            assert script.ended().error is None
        await ann.until(lambda: len(ann.job.notices.read(FINAL, ann.job.run)) == 2)
        (published,) = {end.sha256 for end in ann.job.notices.read(FINAL, ann.job.run).values()}
        for peer in counts:
            file = tmp_path / f"{peer.id}.safetensors"
            await peer.call("model.export", path=str(file))
            assert tuple(load_file(file)["counts"].tolist()) == counts[peer]
            assert verify(file).model_sha256 == published
