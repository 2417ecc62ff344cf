"""A learner in a thread, as its daemon sees it, for training scripts in the tests' own threads."""

import socket
import threading
import time

import pytest
import torch

import gossipd
from learner.job.reading import job_from_table
from learner.learner import Learner
from learner.protocol.channel import Channel
from learner.protocol.messages import (
    Configure,
    Configured,
    Failed,
    GoOn,
    Mix,
    RunLocal,
    TellScript,
    Working,
)
from learner.worker import serve

LIMIT_S = 10.0


class LearnerThread:
    """Commands to a real learner, which serves a socketpair in a thread."""

    def __init__(self, folder):
        self.folder = folder
        self.between = lambda working: None  # called at every pause
        self.limit_s = LIMIT_S  # of one command
        self._ours, theirs = socket.socketpair()
        self._channel = Channel(self._ours)
        self._ours.settimeout(6 * LIMIT_S)
        self.inside = Learner()
        self._thread = threading.Thread(
            target=serve, args=(Channel(theirs), self.inside), daemon=True
        )
        self._thread.start()
        self._theirs = theirs

    def ask(self, command, payload=b""):
        """(reply, payload) of a command, whose payload has float32 values."""
        reply, data = self.ask_bytes(command, payload)
        if isinstance(reply, Configured):
            return reply, data
        return reply, torch.frombuffer(data, dtype=torch.float32) if data else None

    def ask_bytes(self, command, payload=b""):
        """(reply, payload) of a command; at pauses the work goes on."""
        until = time.monotonic() + self.limit_s
        self._channel.send(command, payload)
        reply, data = self._channel.receive()
        while isinstance(reply, Working):
            assert time.monotonic() < until, reply
            self.between(reply)
            self._channel.send(GoOn())
            reply, data = self._channel.receive()
        return reply, data

    def look(self, command):
        """A command during a pause."""
        self._channel.send(command)
        return self._channel.receive()[0]

    def configure(
        self,
        *,
        resume=False,
        fragments=1,
        algorithm=None,
        secure=False,
        privacy=None,
        plan=None,
        **training,
    ):
        table = {"model": {"name": "script"}, "training": {"local_steps": 2, "rounds": 3}}
        table["gossip"] = {"fragments": fragments}
        table["training"] |= {"min_peers": 1} | training
        table |= {"algorithm": algorithm} if algorithm else {}
        table |= {"privacy": {"secure_aggregation": True}} if secure else {}
        table |= {"plan": plan} if plan else {}
        if privacy:
            table.setdefault("privacy", {}).update(privacy)
        command = Configure(
            job=job_from_table(table, source="test").to_json(),
            source="",
            data_dir="",
            part=0,
            checkpoint_dir=str(self.folder / "checkpoints"),
            resume=resume,
            threads=0,
            script_socket=str(self.folder / "control.script"),
        )
        reply, _ = self.ask(command)
        assert not isinstance(reply, Failed), reply
        return reply

    def round(self, number, theirs=None, **options):
        """Run a round, and mix with a neighbour's message at equal weights."""
        done, sent = self.ask(RunLocal(number, **options))
        if isinstance(done, Failed):
            return done, None
        weights, payload = ((0.5,), theirs.numpy().tobytes()) if theirs is not None else ((), b"")
        reply, _ = self.ask(Mix.of_whole(number, 1 - sum(weights), weights), payload)
        assert not isinstance(reply, Failed), reply
        return done, sent

    def finish(self):
        self.ask(TellScript("finish", "enough"))

    def close(self):
        if not self._thread.is_alive():
            return
        self._ours.close()
        self._thread.join(LIMIT_S)
        self._theirs.close()


def _await_learner(folder):
    """Wait until the learner listens: before that, a script would look for a daemon."""
    until = time.monotonic() + 6 * LIMIT_S
    while not (folder / "control.script").exists():
        assert time.monotonic() < until, "no learner was configured"
        time.sleep(0.005)


class Script(threading.Thread):
    """A training script that subtracts 1 from all weights in each step."""

    def __init__(
        self,
        folder,
        model,
        *,
        steps=10**6,
        after=lambda peer, changed: None,
        then=lambda: None,
        ends=False,
        **options,
    ):
        super().__init__(daemon=True)
        self.folder, self.model, self.options = folder, model, options
        self.steps, self.after, self.then, self.ends = steps, after, then, ends
        self.peer, self.error, self.taken = None, None, 0
        self.start()

    def run(self):
        _await_learner(self.folder)
        try:
            self.peer = gossipd.attach(self.model, data_dir=self.folder, **self.options)
            while not self.peer.finished and self.taken < self.steps:
                is_module = isinstance(self.model, torch.nn.Module)
                for tensor in self.model.parameters() if is_module else self.model.values():
                    tensor.data -= 1
                self.taken += 1
                self.after(self.peer, self.peer.step(loss=self.taken))
            self.peer.end() if self.ends else self.peer.close()
            self.then()
        except Exception as error:
            self.error = error

    def ended(self):
        self.join(LIMIT_S)
        assert not self.is_alive()
        return self

    def stop(self):
        """End after the current step."""
        self.steps = 0
        self.ended()


@pytest.fixture
def folder(tmp_path, monkeypatch):
    for name in ("GOSSIPD_DATA_DIR", "GOSSIPD_SOCKET", "GOSSIPD_ALONE"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path


@pytest.fixture
def learner(folder):
    thread = LearnerThread(folder)
    yield thread
    thread.close()


@pytest.fixture
def wait_for_learner(folder, monkeypatch):
    monkeypatch.setenv("GOSSIPD_DATA_DIR", str(folder))
    return lambda: _await_learner(folder)


@pytest.fixture
def script(folder):
    def start(model=None, **options):
        return Script(folder, model or {"w": torch.full((4,), 10.0)}, **options)

    return start


@pytest.fixture
def training(wait_for_learner):
    """Run a whole training script, a function, in a thread: training(train).ended() returns what it
    returned."""
    torch.optim.SGD([torch.zeros(1)])  # the first optimizer imports for seconds

    class Training(threading.Thread):
        def __init__(self, train):
            super().__init__(daemon=True)
            self.train, self.result, self.error = train, None, None
            self.start()

        def run(self):
            try:
                wait_for_learner()
                self.result = self.train()
            except BaseException as error:
                self.error = error

        def ended(self):
            self.join(LIMIT_S)
            assert not self.is_alive()
            if self.error is not None:
                raise self.error
            return self.result

    return Training
