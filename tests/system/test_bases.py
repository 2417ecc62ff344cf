"""Real daemons get a job's pretrained model from each other, in network namespaces that lead to no
hub."""

import dataclasses
import json
import random
import shutil

import pytest
from PIL import Image

from benchmarks.helpers.routers import run
from gossipd.bases import libraries, storage
from gossipd.bases.pinning import described
from tests import tiny_bases
from tests.system.namespaces import open_internet, split_network
from tests.system.swarm import assert_sound, open_swarm
from tests.system.waiting import wait_until

pytestmark = [
    pytest.mark.skipif(not libraries.is_installed("timm"), reason="timm is not installed"),
]

START_S, TRAINS_S = 20.0, 90.0
WEIGHTS = "model.safetensors"
MBIT_S = 10
# The job's own head. It fails unless it can read the base, and nothing else of the peer.
NET = """
import torch
from PIL import Image

def build(shape, classes, base):
    assert base.features([Image.new("RGB", (9, 9))]).shape == (1, base.width)
    assert (base.folder / "config.json").read_text()
    try:
        (base.folder.parents[1] / "identity.pem").read_text()
    except PermissionError:
        return torch.nn.Linear(base.width, classes)
    raise RuntimeError("the key is open")
"""


@pytest.fixture
def folder(tmp_path_factory, monkeypatch):
    """The hub is a closed port in each peer's own namespace, and no cache has anything."""
    folder = tmp_path_factory.mktemp("b")
    monkeypatch.setenv("HF_ENDPOINT", "http://127.0.0.1:9")
    monkeypatch.setenv("XDG_CACHE_HOME", str(folder / "cache"))
    return folder


def limit(host):
    """What the host sends gets MBIT_S."""
    rate = ("rate", f"{MBIT_S}mbit", "burst", "32kb", "latency", "100ms")
    run("tc", "-n", host.prefix[-1], "qdisc", "add", "dev", "eth0", "root", "tbf", *rate)


def photos(folder, seed):
    draw = random.Random(seed)
    for label, brightest in (("dark", 100), ("light", 255)):
        (folder / label).mkdir(parents=True)
        for number in range(12):
            pixels = bytes(draw.randrange(brightest) for _ in range(3 * 32 * 32))
            Image.frombytes("RGB", (32, 32), pixels).save(folder / label / f"{number}.png")
    return "--data", str(folder)


def job_on(base, **model):
    return {
        "name": "photos",
        "model": tiny_bases.model_table(base, **model),
        "data": {"source": "own", "classes": ["dark", "light"]},
        "training": {"rounds": 3, "min_peers": 2},
    }


def with_copy(swarm, name, base):
    """Put the base into a peer's data directory before its start, as an owner may."""
    storage.take(swarm.folder / name / "bases", base, [swarm.folder / "tiny"])


def received(peer):
    return (peer.call("node.status")["base"] or {}).get("received_bytes", 0)


def sent_of_base(peer):
    entries = peer.call("privacy.sent")["sent"]
    return sum(entry["bytes"] for entry in entries if entry["what"] == "base")


def test_a_peer_without_a_hub_is_cut_while_it_fetches_the_base_and_trains(folder):
    from safetensors.torch import load_file, save_file

    tiny_bases.of_timm(folder / "tiny")
    weights = folder / "tiny" / WEIGHTS
    save_file(load_file(weights), folder / WEIGHTS, {"padding": "x" * 5_000_000})  # 5 s in all
    shutil.move(folder / WEIGHTS, weights)
    base = described(folder / "tiny", width=tiny_bases.TIMM_WIDTH)
    base = dataclasses.replace(base, name="tests/tiny", revision="0" * 40)
    flags = ("--profile", "local", "--listen", "*:0")
    with split_network(1, 1) as network, open_swarm(folder, *flags) as swarm:
        limit(network.left[0])
        with_copy(swarm, "author", base)
        author = swarm.start("author", *photos(folder / "p0", 0), prefix=network.left[0].prefix)
        author.call("job.submit", job=job_on(base, name="net.py:build", code=NET))
        join = ("--join", author.ticket, *photos(folder / "p1", 1))
        ward = swarm.start("ward", *join, prefix=network.right[0].prefix)
        ward.approve()

        wait_until(lambda: received(ward) > base.size / 4, START_S, "a quarter of the base")
        network.partition()
        wait_until(lambda: not ward.call("node.status")["neighbours"], START_S, "a lost link")
        assert base.size / 4 < received(ward) < base.size
        network.join()

        def has_finished():
            status = ward.call("train.status")
            assert status["state"] != "failed", status["reason"]
            return status["state"] == "finished"

        wait_until(has_finished, TRAINS_S, "training together")
        assert ward.call("node.status")["base"]["source"] == "author"
        assert base.size <= sent_of_base(author) <= base.size + (1 << 21)  # one piece twice
        assert_sound([author, ward])


def test_other_bytes_are_refused_and_the_base_comes_from_another_peer_over_a_relay(folder):
    base = tiny_bases.files_only(folder / "tiny", size=2_000_000)
    with open_internet(0.005) as internet, open_swarm(folder, "--listen", "*:0") as swarm:
        with_copy(swarm, "mallory", base)
        mallory = swarm.start("mallory", "--no-learner", prefix=internet.public().prefix)
        mallory.call("job.submit", job=job_on(base))
        wait_until(lambda: mallory.events("base.ready"), START_S, "its copy is checked")
        weights = storage.folder_of(mallory.data_dir / "bases", base) / WEIGHTS
        weights.write_bytes(weights.read_bytes()[:-1] + b"?")

        join = ("--join", mallory.ticket)
        ward = swarm.start("ward", *join, prefix=internet.home("random")[0].prefix)
        ward.approve()
        wait_until(lambda: ward.events("base.refused"), START_S, "a refusal")
        assert [event["data"]["name"] for event in ward.events("base.refused")] == ["mallory"]
        assert "mallory has sent other bytes" in json.dumps(ward.call("node.doctor"))
        assert not ward.events("learner.started")

        with_copy(swarm, "bob", base)
        bob = swarm.start("bob", "--no-learner", *join, prefix=internet.home("drop")[0].prefix)
        bob.approve()
        wait_until(lambda: ward.events("base.ready"), START_S, "the base")
        status = ward.call("node.status")
        assert (status["base"]["source"], status["base"]["refused"]) == ("bob", ["mallory"])
        assert status["connections"][bob.peer_id]["way"] == "relayed"
        assert not storage.wrong_files(storage.folder_of(ward.data_dir / "bases", base), base)
