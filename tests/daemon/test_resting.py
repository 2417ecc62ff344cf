"""What an owner still holds in memory when a script's run has finished."""

import os
import sys

import pytest
from safetensors.torch import load_file

from daemon.job.training.checkpoint_folders import checkpoint_dir
from learner.metadata.checkpoint_metadata import checkpoint_files
from tests.daemon.test_plans import lines_of, small_model  # noqa: F401 (a fixture)
from tests.daemon.test_streaming import FIXED, Network

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


@pytest.mark.skipif(sys.platform != "linux", reason="other systems' segments are files")
async def test_after_a_streamed_run_only_the_model_is_in_memory(peers):
    network = Network(lines_of("ab"), rounds=4, plan=FIXED)
    async with peers() as start:
        await network.train(start)
        for owner, script in zip(network.owners, network.final_scripts(), strict=True):
            peer = owner.peer
            session = peer.learner.learner._session
            assert session._algorithm.memory == {}
            segments = dict(session._script.model.memory.descriptors)
            del segments["model"]
            assert segments.keys() == {"sent", "correction", "gradient", "fragment"}
            for descriptor in segments.values():  # a last page that is not whole stays
                assert os.fstat(descriptor).st_blocks * 512 <= os.sysconf("SC_PAGESIZE")
            final = load_file(
                checkpoint_files(checkpoint_dir(peer.config.data_dir, peer.job.run))[0]
            )
            assert final["memory.correction"].any()
            assert final["x"][0].equal(peer.model())
            weights = script.model.shared()
            assert weights.equal(peer.model()[: len(weights)])
