"""A program's exported models, and their outputs for all records of their data.

Arguments: the JSON file of the cases, and a folder. A release trains each job for three rounds, and
exports its model there. Today's program imports the files of the release that a third
argument names.
"""

import json
import sys
import tempfile
from pathlib import Path

import torch

from learner.errors import LearnerError
from learner.schema import SchemaError

COMMIT, CASES, EXPORTS = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])
if COMMIT == "0410fba":
    from learner import messages
    from learner.job_file import job_from_table
    from learner.peer import Learner

    EVALUATE = {"evaluate": False}
else:
    from learner.job.reading import job_from_table
    from learner.learner import Learner
    from learner.protocol import messages

    EVALUATE = {}
# The version of the preparation that a job names to go on with a release's model.
PREPARATION = {
    "0410fba": {"preparation": 1},
    "10f101a": {"preparation": 1},
    "0396abb": {},
    "f1725ee7": {},
    "eed4b687": {},
    "20fd53d9": {},
    "e15a8e4d": {},
    "623938d7": {},
    "b7cd5bc0": {},
    "4993cb2be": {},
    "34447cd3e": {},
}


def ask(learner, command):
    reply, _ = learner.answer(command, bytearray())
    if isinstance(reply, messages.Failed):
        raise LearnerError(reply.kind, str(reply.message))


def outputs(learner):
    """[outputs, records], each row sorted: the order of the records is not that of their file."""
    session = learner._session
    x = torch.cat([session._data.x_train, session._data.x_test])
    trainer = session._trainer
    module = trainer.compute.module(trainer.x) if COMMIT == "0410fba" else trainer.module()
    with torch.no_grad():
        found = module.eval()(x)
    return {
        "outputs": found.T.sort().values.tolist(),
        "classes": found.softmax(1).T.sort().values.tolist(),
    }


def observed(table, file):
    try:
        job, learner = job_from_table(table, source="job"), Learner()
        with tempfile.TemporaryDirectory() as folder:
            ask(learner, messages.Configure(job.to_json(), "", "", 0, folder, False, 1))
            if COMMIT == "today":
                ask(learner, messages.Import(str(file)))
            else:
                for number in (1, 2, 3):
                    ask(learner, messages.RunLocal(number, **EVALUATE))
                    ask(
                        learner,
                        getattr(messages.Mix, "of_whole", messages.Mix)(
                            number, 1.0, (), **EVALUATE
                        ),
                    )
                ask(learner, messages.Export(str(file)))
    except (LearnerError, SchemaError) as error:
        return {"refused": str(error)}
    return outputs(learner)


def imported(commit, name, table):
    # Exports have the adapters in their weights, so every release takes them as whole models only.
    model = table["model"] | {"trained": "all"}
    table = table | {"model": model, "data": table["data"] | PREPARATION[commit]}
    return observed(table, EXPORTS / f"{name} {commit}")


JOBS = json.loads(CASES.read_text())
# Later releases freeze a random body only if the job says so.
if COMMIT not in ("0410fba", "10f101a", "0396abb", "today"):
    JOBS["adapters"]["model"]["freezing"] = 1
if COMMIT == "today":
    OBSERVED = {name: imported(sys.argv[4], name, table) for name, table in JOBS.items()}
else:
    OBSERVED = {name: observed(table, EXPORTS / f"{name} {COMMIT}") for name, table in JOBS.items()}
