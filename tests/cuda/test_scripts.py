"""Each way of `ways.py` to train, by owners with real daemons."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.system.waiting import wait_until

SCRIPT = Path(__file__).with_name("ways.py")
LIMIT_S = 400.0
MIN_ACCURACY = 0.8  # an owner alone knows at most half of the digits
COMPRESSED = "plan.bits = 3"
TORCHRUN = ("-m", "torch.distributed.run", "--standalone", "--local-addr=127.0.0.1")
ONLY_CUDA = pytest.mark.parametrize(
    "device", [pytest.param("cuda", marks=pytest.mark.cold)], indirect=True
)


def run_scripts(network, way, devices, settings=COMPRESSED, *, processes=1):
    """Run a script for each device, until all have ended or one has failed. Returns their exit
    codes, and the output of all."""
    job = network.folder / "job.toml"
    job.write_text(f'model.name = "script"\ntraining.min_peers = {len(devices)}\n{settings}\n')
    peers = [network.start("0", "--job", str(job))]
    peers += [network.start(str(index), "--approve") for index in range(1, len(devices))]
    launcher = (*TORCHRUN, f"--nproc-per-node={processes}") if processes > 1 else ()
    log = network.folder / "scripts.log"
    with ExitStack() as stack:
        output = stack.enter_context(log.open("ab"))
        scripts = []
        for peer, device in zip(peers, devices, strict=True):
            arguments = [way, device, peer.name, str(len(devices)), f"{peer.name}.json"]
            script = subprocess.Popen(
                [sys.executable, *launcher, str(SCRIPT), *arguments],
                cwd=network.folder,
                env=os.environ | {"GOSSIPD_DATA_DIR": str(peer.data_dir)},
                stdout=output,
                stderr=output,
            )
            stack.enter_context(script)
            stack.callback(script.terminate)  # torchrun passes this signal on
            scripts.append(script)

        def have_ended():
            codes = [script.poll() for script in scripts]
            return any(codes) or None not in codes

        wait_until(have_ended, LIMIT_S, f"the scripts' end (see {log})")
        return [script.poll() for script in scripts], log.read_text("utf-8")


def assert_one_good_model(network, way, devices, settings=COMPRESSED, *, processes=1):
    codes, output = run_scripts(network, way, devices, settings, processes=processes)
    assert codes == [0] * len(devices), output
    files = (network.folder / f"{peer.name}.json" for peer in network.peers)
    results = [json.loads(file.read_text()) for file in files]
    assert len({result["digest"] for result in results}) == 1, output
    assert results[0]["accuracy"] >= MIN_ACCURACY, output


@pytest.mark.parametrize(
    "way",
    [
        *("plain", "convolutions", "bfloat16", "float16", "autocast", "scaler", "fused-scaler"),
        *("muon", "default-device", "loader", "best", "ddp", "fsdp"),
        *("hugging-face", "lightning", "jax", "cupy"),
    ],
)
def test_owners_end_with_one_good_model(network, device, way):
    assert_one_good_model(network, way, [device] * 2)


@ONLY_CUDA
@pytest.mark.parametrize(
    "way",
    [
        *("compiled", "reduce-overhead", "compiled-step", "graphed-passes", "counted-replays"),
        *("side-stream", "offload"),
    ],
)
def test_compilers_graphs_and_streams_do_not_disturb_the_exchange(network, device, way):
    assert_one_good_model(network, way, [device] * 2)


@pytest.mark.parametrize("way", ["plain", "convolutions", "fused-scaler"])
def test_the_default_plan_works(network, device, way):
    assert_one_good_model(network, way, [device] * 2, "")


@pytest.mark.parametrize(
    "settings",
    [
        pytest.param("plan = {bits = 3, overlap = 5}", id="overlap"),
        pytest.param(f"{COMPRESSED}\ntraining.round_s = 0.3\ntraining.rounds = 30", id="clock"),
    ],
)
def test_rounds_may_overlap_or_go_by_the_clock(network, device, settings):
    assert_one_good_model(network, "slow-steps", [device] * 2, settings)


@pytest.mark.parametrize("way", ["ddp", "fsdp"])
def test_an_owner_may_have_two_processes(network, device, way):
    assert_one_good_model(network, way, [device] * 2, processes=2)


@pytest.mark.parametrize(
    ("way", "processes"),
    [("convolutions", 1), ("bfloat16", 1), ("fused-scaler", 1), ("ddp", 2), ("fsdp", 2)],
)
def test_fragments_are_streamed_beside_the_steps(network, device, way, processes):
    settings = "plan = {bits = 3, fragments = 4}"
    assert_one_good_model(network, way, [device] * 2, settings, processes=processes)


def test_secure_aggregation_works(network, device):
    assert_one_good_model(network, "plain", [device] * 3, "privacy.secure_aggregation = true")


def test_private_training_works(network, device):
    """The budget is large, because the noise has no seed and must not decide the test."""
    settings = 'privacy = {mechanism = "records", epsilon = 50}'
    assert_one_good_model(network, "private", [device] * 2, settings)


@ONLY_CUDA
def test_a_partner_may_train_on_the_cpu(network, device):
    assert_one_good_model(network, "plain", [device, "cpu"])


@ONLY_CUDA
def test_an_optimizer_in_a_cuda_graph_is_refused_before_the_first_step(network, device):
    codes, output = run_scripts(network, "graphed-step", [device] * 2)
    assert 1 in codes
    assert "Refused: " in output
    assert "peer.step() after each replay" in output
    assert [peer.call("train.status")["round"] for peer in network.peers] == [0, 0]
