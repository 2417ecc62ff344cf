"""A network of the last release is upgraded peer by peer, and ends as well as one that is not."""

from contextlib import ExitStack

import numpy
import pytest
from sklearn.datasets import load_digits

from cli.local.daemons import wait_until
from tests.releases.networks import Network, outcome_of, stop
from tests.releases.programs import LAST, TODAY
from tests.releases.test_studies import LIMIT_S

# Three learners of each release compile their kernels within the waits' time limits.
pytestmark = pytest.mark.alone

OWNERS = ("ann", "bob", "cy")
ROUNDS = 60
STOPS_IN = {"bob": 15, "ann": 30, "cy": 45}  # the founder is upgraded second
WEIGHTS = 19_210
JOB = f"""
model.name = "script"
training = {{ rounds = {ROUNDS}, local_steps = 5, min_peers = 3 }}
"""
COMPRESSION = "plan = { bits = 4.0, rounds = 2, overlap = 3 }"
SECURE_AGGREGATION = "privacy.secure_aggregation = true"
# Each owner has a third of the classes, so a model without one owner ends below 70 %.
SCRIPT = f"""
import hashlib, json, sys, threading
import numpy, torch, gossipd

owner = {OWNERS}.index(sys.argv[1])
digits = numpy.load("digits.npz")
x, y = torch.from_numpy(digits["x"]), torch.from_numpy(digits["y"])
own = (y[:1200] % 3 == owner).nonzero().flatten()
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(64, 256), torch.nn.ReLU(), torch.nn.Linear(256, 10))
optimizer = torch.optim.SGD(model.parameters(), 0.2)
peer = gossipd.attach(model, optimizer, samples=len(own))
while not peer.finished:
    if str(peer.round) in sys.argv:
        print(flush=True)
        threading.Event().wait({LIMIT_S})
    draw = torch.Generator().manual_seed(peer.steps_done)
    batch = own[torch.randint(len(own), (64,), generator=draw)]
    optimizer.zero_grad()
    torch.nn.functional.cross_entropy(model(x[batch]), y[batch]).backward()
    optimizer.step()
weights = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
accuracy = (model(x[1200:]).argmax(1) == y[1200:]).float().mean().item()
print(json.dumps({{"accuracy": accuracy, "digest": hashlib.sha256(weights.numpy()).hexdigest()}}))
"""


def await_mixing(peer, *, after):
    """Wait until a peer mixes with both partners again, as the manual says."""

    def has_mixed():
        rows = peer.call("metrics.get", limit=2)["history"]
        return any(row["round"] > after and row["mixed"] == 2 for row in rows)

    wait_until(has_mixed, LIMIT_S, f"{peer.name} trains again")


def train(folder, setting, stops_in):
    """Train with the last release, and upgrade each owner in its round of `stops_in`. Returns the
    accuracy of the final model, and the founder's rounds."""
    digits = load_digits()
    numpy.savez(folder / "digits.npz", x=digits.data.astype("float32") / 16, y=digits.target)
    (folder / "job.toml").write_text(JOB + setting)
    with ExitStack() as stack:
        network = Network(folder, stack, SCRIPT)
        ann = network.daemon("ann", LAST.commit, "--job", str(folder / "job.toml"))
        peers = {"ann": ann}
        for name in OWNERS[1:]:
            peers[name] = network.daemon(name, LAST.commit, "--join", ann.ticket)
        for peer in peers.values():
            wait_until(lambda p=peer: p.call("node.status")["members"] == 3, LIMIT_S, "all meet")
            peer.approve()
        runs = set()
        scripts = {
            name: network.script(peer, LAST.commit, name, str(stops_in.get(name)))
            for name, peer in peers.items()
        }
        for name in stops_in:
            assert scripts[name].stdout.readline() == "\n", scripts[name].stderr.read()
            runs.add(peers[name].call("job.show")["run"])
            stop(peers[name].process)
            stop(scripts[name])
            peers[name] = network.daemon(name, TODAY)
            scripts[name] = network.script(peers[name], TODAY, name)
            await_mixing(peers[name], after=stops_in[name])
        outcomes = [outcome_of(script)[0] for script in scripts.values()]
        assert len({outcome["digest"] for outcome in outcomes}) == 1
        assert len(runs | {peer.call("job.show")["run"] for peer in peers.values()}) == 1
        history = peers["ann"].call("metrics.get", limit=2 * ROUNDS)["history"]
        return outcomes[0]["accuracy"], history


@pytest.mark.parametrize("setting", [COMPRESSION, SECURE_AGGREGATION], ids=["plan", "secure"])
def test_an_upgraded_network_ends_within_two_points(tmp_path_factory, setting):
    undisturbed, _ = train(tmp_path_factory.mktemp("u"), setting, {})
    upgraded, history = train(tmp_path_factory.mktemp("u"), setting, STOPS_IN)
    print(f"undisturbed: {undisturbed:.1%}, upgraded: {upgraded:.1%}")
    assert undisturbed > 0.85
    assert upgraded == pytest.approx(undisturbed, abs=0.02)
    exchanges = [row for row in history if not row.get("exchange_round")]
    for first in (1, *STOPS_IN.values()):
        # The exchanges just after a restart have whole models, and the last one has more bits.
        rows = [row for row in exchanges if first + 8 < row["round"] < first + 14]
        assert rows
        assert all(row["mixed"] == 2 for row in rows)
        if setting == COMPRESSION:
            assert all(0 < row["bytes_received"] < 2 * WEIGHTS for row in rows)
