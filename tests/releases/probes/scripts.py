"""Training scripts beside a program's learner: their tensors, and three rounds with a neighbour.

Arguments: the JSON file of the cases, and a folder for exported models. A release exports each
model there, and today's program imports those of all releases.
"""

import json
import os
import runpy
import sys
import tempfile
import threading
import time
import types
from pathlib import Path

import torch

import gossipd.private
from learner.errors import LearnerError
from learner.imports import torchvision
from learner.job.reading import job_from_table
from learner.learner import Learner
from learner.privacy import budget
from learner.protocol import messages
from learner.schema import SchemaError

COMMIT, CASES, EXPORTS = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])
ROUNDS = 3

torch.set_num_threads(1)
torchvision()  # which the trainers import
# The same noise and batches for all programs, and a quick search for the amount of noise.
sys.modules.get("gossipd.secret_noise", gossipd.private).os = types.SimpleNamespace(urandom=bytes)
budget._epsilon = lambda history, delta: sum(rate / noise * n for noise, rate, n in history)


class Script(threading.Thread):
    def __init__(self, file, arguments, socket):
        super().__init__(daemon=True)
        self.file, self.socket, self.error = file, socket, None
        sys.argv = [file, *arguments]
        self.start()

    def run(self):
        while not self.socket.exists():
            time.sleep(0.005)
        sys.path.insert(0, str(Path(self.file).parent))
        torch.manual_seed(0)
        try:
            runpy.run_path(self.file, run_name="__main__")
        except Exception as error:
            self.error = error
        sys.path.pop(0)

    def check(self, _working):
        if not self.is_alive():
            raise LearnerError("script", "it has ended")


def some(payload):
    values = torch.frombuffer(bytearray(payload), dtype=torch.float32)
    return [float(values.norm()), *values[:: 1 + len(values) // 40].tolist()]


def trained(name, job, ask, folder):
    socket = str(folder / "control.script")
    ready, _ = ask(
        messages.Configure(job.to_json(), "", "", 0, str(folder), False, 1, script_socket=socket)
    )
    found = {name: {"layout": ready.layout, "values": ready.dimension, "samples": ready.samples}}
    if hasattr(ready, "facts"):  # peers of two releases mix only if these are equal
        found[f"{name}: facts"] = ready.facts
    if job.privacy.active:
        schedule_noise = getattr(messages, "ScheduleNoise", None) or messages.PlanPrivacy
        plan, _ = ask(schedule_noise(1, (), 0.0, 1e-5, 0.0))
        found[name]["plan"] = [plan.noise, plan.rate, plan.steps]
    for number in range(1, ROUNDS + 1):
        done, sent = ask(messages.RunLocal(number))
        found[name][f"round {number}"] = [done.steps, some(sent)]
        found.setdefault(f"{name}: losses", []).append([done.loss, done.figures])
        theirs = 0.9 * torch.frombuffer(bytearray(sent), dtype=torch.float32)
        ask(
            getattr(messages.Mix, "of_whole", messages.Mix)(number, 0.5, (0.5,)),
            theirs.numpy().tobytes(),
        )
    found[name]["model"] = some(ask(messages.Snapshot())[1])
    return found


def through_files(name, ask):
    """The model that each release's file gives when it is imported."""
    folder = EXPORTS / name.replace("/", " ")
    if COMMIT != "today":
        folder.mkdir(exist_ok=True)
        ask(messages.Export(str(folder / COMMIT)))
    found = {}
    for file in folder.glob("*" if COMMIT == "today" else COMMIT):
        ask(messages.Import(str(file)))
        found[f"{name}: export of {file.name}"] = some(ask(messages.Snapshot())[1])
    return found


def observed(name, folder, file, arguments=(), job=()):
    os.environ["GOSSIPD_DATA_DIR"] = str(folder)
    table = {"model": {"name": "script"}, **dict(job)}
    table["training"] = {
        "rounds": ROUNDS,
        "local_steps": 2,
        "min_peers": 1,
        **table.get("training", {}),
    }
    try:
        job = job_from_table(table, source=name)
    except SchemaError as error:
        return {name: {"refused": str(error)}}
    learner, script = Learner(), Script(file, arguments, folder / "control.script")
    learner.pause = script.check

    def ask(command, payload=b""):
        reply, data = learner.answer(command, bytearray(payload))
        if isinstance(reply, messages.Failed):
            raise LearnerError(reply.kind, str(reply.message))
        return reply, data

    try:
        found = trained(name, job, ask, folder)
        found |= through_files(name, ask)
        ask(messages.TellScript("finish", "enough"))
        script.join(300)
    except LearnerError as error:
        script.join(1)
        found = {name: {"refused": f"{error} {script.error!r}"}}
    learner.close()
    return found if script.error is None else {name: {"refused": repr(script.error)}}


OBSERVED = {}
for name, case in json.loads(CASES.read_text()).items():
    with tempfile.TemporaryDirectory() as folder:
        OBSERVED |= observed(name, Path(folder), **case)
