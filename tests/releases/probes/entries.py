"""The digest of each entry of scripts' histories in the laboratory, for fixed plans."""

import hashlib
from itertools import product
from pathlib import Path

from learner.job.reading import job_from_table
from learner.lab import Conditions, Script, run_script
from learner.slices import machine

SCRIPT = """
import sys, torch, gossipd
from gossipd.script.transport.fragments import Fragments
from torch import nn

Fragments._edited = lambda *_: set()  # 0.9.0 takes some of these large steps for edits
owner = gossipd.part()[0]
torch.manual_seed(0)
model = nn.Sequential(nn.Linear(40, 200), nn.InstanceNorm1d(1, track_running_stats=True))
model.extend([nn.Tanh(), nn.Linear(200, 3)])
model[0].bias.data += 20  # 0.9.0 drops what a buffer gathers if its sign changes
optimizer = torch.optim.SGD(model.parameters(), 0.5, momentum=0.5)
peer = gossipd.attach(model, optimizer, evaluate=lambda: {"loss": 1.0})
random = torch.Generator().manual_seed(owner)
while not peer.finished and not (owner == 1 and peer.steps_done == int(sys.argv[1])):
    x = torch.randn(8, 1, 40, generator=random) + owner
    optimizer.zero_grad()
    nn.functional.cross_entropy(model(x)[:, 0], x[:, 0, :3].argmax(1)).backward()
    optimizer.step()
peer.end()
"""
NEVER = -1
# The conditions, and the step after which one script ends.
EVENTS = {
    "a join": (Conditions(leaves=((1, 2),), joins=((4, 2),)), NEVER),
    "a script that ends": (Conditions(), 29),
}


def recording_next_head(terms, entry, *, state, next_head=machine.next_head):
    results = b"".join(result.header.sha256 for _, result in sorted(entry.results.items()))
    digests[f"{state} {hashlib.sha256(results).hexdigest()[:16]}"] = None
    return next_head(terms, entry, state=state)


machine.next_head = recording_next_head
script = Path("train.py")
script.write_text(SCRIPT)
OBSERVED = {}
for algorithm, fragments, event in product(("scaffold", "dpsgd"), (1, 4, 8), EVENTS):
    table = {
        "model": {"name": "script"},
        "algorithm": {"name": algorithm},
        "partition": {"parts": 3},
        "training": {"rounds": 8, "local_steps": 8},
        "plan": {"bits": 3.0, "fragments": fragments},
    }
    conditions, last_step = EVENTS[event]
    digests = {}
    job = job_from_table(table, source="probe")
    outcome = run_script(Script(str(script), (str(last_step),)), job, conditions=conditions)
    assert not outcome.error, outcome.error
    OBSERVED[f"{algorithm}, {fragments} fragments, {event}"] = list(digests)
