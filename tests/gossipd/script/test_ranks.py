"""Several processes as one peer: which tensors can be put together."""

import subprocess
import sys
import warnings
import weakref

import pytest
import torch
from torch import distributed, nn
from torch.distributed.fsdp import FullyShardedDataParallel

from gossipd.script.model.weights import weights_of
from gossipd.script.processes.ranks import DistributedRanks, Ranks
from gossipd.script.protocol import Refused


@pytest.fixture
def ranks():
    """The processes of a group, of which this is the only one."""
    distributed.init_process_group("gloo", store=distributed.HashStore(), rank=0, world_size=1)
    yield DistributedRanks()
    distributed.destroy_process_group()


@pytest.mark.parametrize("original", [True, False])
@pytest.mark.posix("PyTorch has no HashStore on Windows")
def test_a_model_in_flat_parts_is_refused(ranks, original):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # it says that one process needs no FSDP
        model = FullyShardedDataParallel(
            nn.Linear(4, 2), device_id=torch.device("cpu"), use_orig_params=original
        )
    for given in (model, model.module, dict(model.named_parameters())):
        with pytest.raises(Refused, match="fsdp_version=2"):
            weights_of(given, ranks)


@pytest.mark.posix("PyTorch has no HashStore on Windows")
def test_a_model_with_whole_tensors_is_accepted(ranks):
    model = nn.parallel.DistributedDataParallel(nn.Linear(4, 2))
    assert weights_of(model, ranks).parameters == [("weight", (2, 4)), ("bias", (2,))]


@pytest.mark.posix("PyTorch has no HashStore on Windows")
def test_all_peers_share_one_group_which_ends_with_the_default_one():
    for _ in range(2):
        distributed.init_process_group("gloo", store=distributed.HashStore(), rank=0, world_size=1)
        try:
            group = weakref.ref(DistributedRanks()._group)
            assert DistributedRanks()._group is group()
        finally:
            distributed.destroy_process_group()
        assert group() is None


EXITING = """
import atexit, weakref
from torch import distributed
atexit.register(lambda: print("at exit:", group()))
import gossipd.script.processes.process_peers
from gossipd.script.processes.ranks import DistributedRanks
distributed.init_process_group("gloo", store=distributed.HashStore(), rank=0, world_size=1)
ranks = DistributedRanks()
group = weakref.ref(ranks._group)
ranks.share("last")
"""


@pytest.mark.parametrize("ending", ["", "distributed.destroy_process_group()"])
@pytest.mark.posix("PyTorch has no HashStore on Windows")
def test_the_group_has_ended_before_python_shuts_down(ending):
    command = [sys.executable, "-c", EXITING + ending]
    assert subprocess.check_output(command, text=True).endswith("at exit: None\n")


@pytest.mark.usefixtures("ranks")
@pytest.mark.posix("PyTorch has no HashStore on Windows")
def test_a_single_process_may_shard_its_model():
    from torch.distributed.tensor import Shard, distribute_tensor

    mesh = distributed.init_device_mesh("cpu", (1,))
    weights = weights_of({"w": distribute_tensor(torch.zeros(3), mesh, [Shard(0)])}, Ranks())
    weights.replace(torch.ones(3).numpy().data, buffers=False)
    written = torch.zeros(3)
    weights.write(written.numpy().data, buffers=False)
    assert written.tolist() == [1, 1, 1]


@pytest.mark.posix("the script forks")
@pytest.mark.skipif(torch.__version__ < "2.7", reason="FSDP2 does not run on the CPU")
def test_every_process_gets_the_weights_or_all_refuse(tmp_path):
    command = [sys.executable, "-m", "tests.gossipd.script.sharded_processes", str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    assert "evaluate has to return" not in done.stderr
    assert done.stderr.count("gossipd: the end") == 1
