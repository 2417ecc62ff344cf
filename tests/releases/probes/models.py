"""Jobs that came with f1725ee7: their training, checkpoints and exported models.

Arguments: the folder with the records, and the commit of a release. The program trains each job for
two rounds, and saves it there. Then it goes on from the files of that release.
"""

import shutil
import sys
from pathlib import Path

import torch

import gossipd
from gossipd.bases.pinning import described
from learner.job.reading import job_from_table
from learner.learner import Learner
from learner.protocol import messages
from tests import tiny_bases

try:
    from gossipd.bases.storage import take
except ImportError:  # f1725ee7
    from gossipd.bases.shelf import take

COMMIT, FOLDER, RELEASE = sys.argv[1], Path(sys.argv[2]), sys.argv[3]
RUN, AUTHOR = "3-0123456789abcdef", FOLDER / "author" / "net"

BASE = (
    described(AUTHOR, width=tiny_bases.TIMM_WIDTH)
    if AUTHOR.exists()
    else tiny_bases.of_timm(AUTHOR)
)
PICTURES = {"source": f"folder:{FOLDER / 'pictures'}"}, sorted(FOLDER.glob("pictures/*/1*.png"))
COHORT = {"source": f"npz:{FOLDER / 'cohort.npz'}", "target": "survival"}, torch.eye(3).numpy()
# By name: the model, the data, and some records to predict.
JOBS = {
    "survival": ({"name": "linear"}, *COHORT),
    "head on a base": (tiny_bases.model_table(BASE), *PICTURES),
    "tuned base": (tiny_bases.model_table(BASE, trained="all"), *PICTURES),
}


def trained(name, folder, rounds):
    """Train in a peer's folder, from its checkpoint if it has one, and export the model."""
    model, data, _ = JOBS[name]
    table = {"model": model, "data": data, "partition": {"kind": "none"}}
    table["training"] = {"rounds": 4, "local_steps": 2, "batch_size": 8}
    job, learner = job_from_table(table, source=name), Learner()

    def ask(command):
        reply, payload = learner.answer(command, bytearray())
        assert not isinstance(reply, messages.Failed), reply
        return reply, payload

    run, bases = str(folder / RUN), str(folder / "bases")
    ready, _ = ask(messages.Configure(job.to_json(), "", "", 0, run, True, 1, bases=bases))
    assert ready.round == rounds[0] - 1
    for number in rounds:
        ask(messages.RunLocal(number))
        ask(getattr(messages.Mix, "of_whole", messages.Mix)(number, 1.0, ()))
    seen, _ = ask(messages.Evaluate())
    values = torch.frombuffer(bytearray(ask(messages.Snapshot())[1]), dtype=torch.float32)
    ask(messages.SaveCheckpoint())
    ask(messages.Export(str(folder / "model.safetensors")))
    learner.close()
    return {
        "job": job.to_json(),
        "agreed": [ready.layout, ready.facts, ready.samples, ready.data_changed],
        "figures": {"loss": seen.test_loss, **seen.figures},
        "model": [float(values.norm()), *values[:: 1 + len(values) // 40].tolist()],
    }


def continued(name, commit):
    """What the files of a program give here."""
    folder = shutil.copytree(FOLDER / commit / name, Path.cwd() / commit / name)
    model = gossipd.load(folder / "model.safetensors", base=AUTHOR, download=False)
    answers = [model.predict(record) for record in JOBS[name][2]]
    return {"answers": answers, **trained(name, folder, (3, 4))}


OBSERVED = {}
for name in JOBS:
    take(FOLDER / COMMIT / name / "bases", BASE, [AUTHOR.parent])
    OBSERVED[name] = trained(name, FOLDER / COMMIT / name, (1, 2))
    OBSERVED[f"{name}, from the files of {RELEASE}"] = continued(name, RELEASE)
