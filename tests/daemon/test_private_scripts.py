"""`gossipd.private.attach` beside a real session and learner: the ledger against opacus' own
accountant, which sees every noisy step."""

import sqlite3
import threading
import time
from contextlib import closing

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import gossipd
import gossipd.private
from daemon.storage.store import PrivateSteps
from gossipd.script.hooks.private_steps import PrivateTraining
from learner.job.reading import job_from_table
from learner.privacy import budget
from tests.gossipd.conftest import Script

opacus = pytest.importorskip("opacus")
BatchMemoryManager = pytest.importorskip("opacus.utils.batch_memory_manager").BatchMemoryManager

pytestmark = [
    pytest.mark.gate,
    pytest.mark.filterwarnings("ignore:Full backward hook is firing"),
]

RECORDS, BATCH, ROUNDS, STEPS = 200, 20, 3, 4


@pytest.fixture(autouse=True)
def quick_epsilon(monkeypatch):
    """ε is rate / noise a step: the search for the noise takes seconds with the true one."""
    monkeypatch.setattr(
        budget, "_epsilon", lambda history, delta: sum(r / n * count for n, r, count in history)
    )
    monkeypatch.setattr("gossipd.script.transport.connection.REPORT_INTERVAL_S", 0.01)


def job(privacy=(), **training):
    return job_from_table(
        {
            "model": {"name": "script"},
            "training": {"rounds": ROUNDS, "local_steps": STEPS, "min_peers": 1, **training},
            "privacy": {"mechanism": "records", "epsilon": 1.0, **dict(privacy)},
        },
        source="test",
    )


class PrivateScript(threading.Thread):
    """Attaches privately and calls `loop` with itself. `history` is that of opacus' accountant,
    and `on_record` has the steps in the ledger at the moment of each noisy step."""

    def __init__(self, peer, loop, model=None, trained=None):
        super().__init__(daemon=True)
        self.folder, self.loop = peer.config.data_dir, loop
        self.model = model or nn.Linear(4, 2)
        self.given = torch.optim.SGD(trained or self.model.parameters(), lr=0.05)
        self.data = TensorDataset(torch.randn(RECORDS, 4), torch.randint(2, (RECORDS,)))
        self.accountant, self.on_record, self.error = opacus.accountants.RDPAccountant(), [], None
        self.start()

    def run(self):
        until = time.monotonic() + 120
        while not (self.folder / "control.script").exists():
            assert time.monotonic() < until, "no learner was configured"
            time.sleep(0.005)
        self.peer, self.model, self.optimizer, self.loader = gossipd.private.attach(
            self.model, self.given, DataLoader(self.data, BATCH), data_dir=self.folder
        )
        count = self.accountant.get_optimizer_hook_fn(sample_rate=BATCH / RECORDS)
        self.optimizer.attach_step_hook(lambda optimizer: (count(optimizer), self._look()))
        try:
            self.loop(self)
        except Exception as error:
            self.error = error
        self.peer.end() if self.error is None else self._leave_to_another()

    def _look(self):
        with closing(sqlite3.connect(self.folder / "state.db")) as db:
            (steps,) = db.execute("SELECT total(steps) FROM private_steps").fetchone()
        self.on_record.append(steps)

    def _leave_to_another(self):
        """After an error. A second script ends at once, so that the job does."""
        self.peer.close()
        model = {n: w.clone() for n, w in self.model._module.named_parameters() if w.requires_grad}
        privately = PrivateTraining(BATCH / RECORDS, lambda turn: None)
        self.other = Script(self.folder, model, steps=0, ends=True, privately=privately)

    def batches(self, loader=None):
        while not self.peer.finished:
            for batch in loader or self.loader:
                yield batch
                if self.peer.finished:
                    return

    def backward(self, batch):
        loss = nn.functional.cross_entropy(self.model(batch[0]), batch[1])
        loss.backward()
        return loss

    def step(self, batch):
        self.optimizer.zero_grad()
        loss = self.backward(batch)
        self.optimizer.step()
        return loss

    def ended(self):
        self.join(60)
        assert not self.is_alive()
        assert all(counted > taken for taken, counted in enumerate(self.on_record))
        return self.accountant.history


def reporting(calls):
    """A loop that calls peer.step `calls(n)` times after its step number n."""

    def loop(script):
        for number, batch in enumerate(script.batches(), 1):
            loss = script.step(batch)
            for _ in range(calls(number)):
                script.peer.step(loss=loss)

    return loop


def in_parts(script):
    manager = BatchMemoryManager(
        data_loader=script.loader, max_physical_batch_size=6, optimizer=script.optimizer
    )
    with manager as loader:
        for batch in script.batches(loader):
            script.peer.step(loss=script.step(batch))


def whole_epochs(script):
    for _ in range(3):
        for batch in script.loader:
            script.step(batch)


def with_passes_without_steps(script):
    for batch in script.batches():
        script.step(batch)
        with torch.no_grad():
            script.model(next(iter(script.loader))[0])


def ledger(peer):
    return [(one.noise, one.rate, one.steps) for one in peer.store.private_steps()]


LOOPS = {
    "never calls peer.step": reporting(lambda number: 0),
    "after each step": reporting(lambda number: 1),
    "three times a step": reporting(lambda number: 3),
    "when it logs, one step before an exchange": reporting(lambda number: number % STEPS == 3),
    "BatchMemoryManager": in_parts,
    "goes on after the job": whole_epochs,
    "draws batches without steps": with_passes_without_steps,
}


@pytest.mark.parametrize(
    ("loop", "delay"), [*((loop, 0) for loop in LOOPS), ("after each step", 2)]
)
async def test_the_ledger_has_the_steps_of_opacus_accountant(peers, loop, delay):
    async with peers() as start:
        one = await start("a", job=job(delay=delay))
        script = PrivateScript(one, LOOPS[loop])
        await one.until_state("finished")
        assert script.ended() == ledger(one)
        assert script.error is None
        assert ledger(one)[0][2] == ROUNDS * STEPS
        final = torch.cat([weight.detach().flatten() for weight in script.model.parameters()])
        assert torch.equal(final, one.model())


async def test_a_step_has_the_noise_that_is_on_record(peers):
    def loop(script):
        for x, _ in script.batches():
            script.optimizer.zero_grad()
            (0 * script.model(x)).sum().backward()
            script.optimizer.step()

    model = nn.Linear(4, 5000)
    before = model.weight.detach().clone()
    async with peers() as start:
        one = await start("a", job=job({"clip": 3.0}))
        script = PrivateScript(one, loop, model)
        await one.until_state("finished")
        ((noise, _, steps),) = script.ended()
    expected = 0.05 * noise * 3.0 / BATCH * steps**0.5
    assert float((model.weight.detach() - before).std()) == pytest.approx(expected, rel=0.05)


async def test_at_the_end_of_the_budget_the_script_takes_no_more_steps(peers, capsys):
    async with peers() as start:
        one = await start("a", job=job(rounds=6), work_s=5.0)
        script = PrivateScript(one, whole_epochs)
        await one.until(lambda: one.progress.position.round == 1)
        noise, rate, _ = ledger(one)[0]
        one.store.add_private_steps(PrivateSteps(one.progress.run, noise, rate, 3 * STEPS))
        one.job.reschedule()
        await one.until_state("finished")
        assert script.ended() == [(noise, rate, 3 * STEPS)]
        assert ledger(one) == [(noise, rate, 6 * STEPS)]
    said = capsys.readouterr().err
    assert said.count("only mixes now") == said.count("takes no more steps") == 1


async def test_a_script_waits_for_a_learner_that_has_crashed(peers):
    async with peers() as start:
        one = await start("a", job=job(rounds=6), work_s=5.0)
        script = PrivateScript(one, reporting(lambda number: 0))
        await one.until(lambda: one.progress.position.round == 2)
        one.learner.die()
        await one.until_state("finished")
        ((noise, rate, taken),) = script.ended()
        assert 2 * STEPS < taken <= 6 * STEPS
        assert ledger(one) == [(noise, rate, 6 * STEPS)]


async def test_a_script_that_has_ended_spends_nothing_more(peers):
    def one_round(script):
        for batch, _ in zip(script.loader, range(STEPS + 1), strict=False):
            script.step(batch)

    async with peers() as start:
        one = await start("a", job=job(rounds=8, min_peers=2))
        script = PrivateScript(one, one_round)
        other = await start("b")
        PrivateScript(other, reporting(lambda number: 1))
        await other.until_state("finished")
        assert script.ended()[0][2] == STEPS + 1
        assert (ledger(one)[0][2], ledger(other)[0][2]) == (2 * STEPS, 8 * STEPS)


def two_backward_passes(script):
    for batch in script.batches():
        script.backward(batch)


def two_batches_in_a_step(script):
    for number, batch in enumerate(script.batches()):
        script.optimizer.signal_skip_step(number % 2 == 0)
        script.step(batch)


def own_loader(script):
    script.step(next(iter(DataLoader(script.data, BATCH))))


def batch_twice(script):
    batch = next(iter(script.loader))
    script.step(batch)
    script.step(batch)


def optimizer_without_noise(script):
    script.backward(next(iter(script.loader)))
    script.given.step()


@pytest.mark.parametrize(
    ("loop", "steps", "message"),
    [
        (two_backward_passes, 0, "not compatible with grad accumulation"),
        (two_batches_in_a_step, 0, "not those of one new batch"),
        (own_loader, 0, "not those of one new batch"),
        (batch_twice, 1, "not those of one new batch"),
        (optimizer_without_noise, 0, "would have no noise"),
    ],
)
async def test_a_step_that_would_not_be_private_is_refused(peers, loop, steps, message):
    async with peers() as start:
        one = await start("a", job=job())
        script = PrivateScript(one, loop)
        updates = []
        script.given.register_step_post_hook(lambda *_: updates.append(1))
        await one.until_state("finished")
        script.ended()
        assert message in str(script.error)
        assert len(updates) == steps


async def test_weights_that_another_optimizer_trains_are_not_sent(peers):
    model = nn.Sequential(nn.Linear(4, 3), nn.Linear(3, 2))
    before = torch.cat([weight.detach().flatten() for weight in model.parameters()])

    def loop(script):
        other = torch.optim.SGD(model[0].parameters(), lr=0.1)
        for batch in script.batches():
            script.model.zero_grad()
            script.step(batch)
            other.step()

    async with peers() as start:
        one = await start("a", job=job())
        script = PrivateScript(one, loop, model, trained=model[1].parameters())
        await one.until_state("finished")
        script.ended()
        assert "0.weight has changed without a noisy step" in str(script.error)
        assert torch.equal(one.model(), before)


async def test_a_frozen_batch_norm_keeps_its_statistics(peers, capsys):
    model = nn.Sequential(nn.BatchNorm1d(4).requires_grad_(False), nn.Linear(4, 2))
    async with peers() as start:
        one = await start("a", job=job())
        script = PrivateScript(one, reporting(lambda number: 1), model)
        await one.until_state("finished")
        assert script.ended() == ledger(one)
        assert one.model()[-8:].tolist() == [0.0] * 4 + [1.0] * 4
    assert "stay in evaluation mode" in capsys.readouterr().err


def test_a_batch_norm_without_fixed_statistics_is_refused():
    norm = nn.BatchNorm1d(4, affine=False, track_running_stats=False)
    model = nn.Sequential(norm, nn.Linear(4, 2))
    loader = DataLoader(TensorDataset(torch.randn(8, 4)), 4)
    with pytest.raises(gossipd.Refused, match="0 computes with all records"):
        gossipd.private.attach(model, torch.optim.SGD(model.parameters()), loader, alone=True)


def test_a_script_of_several_processes_is_refused(monkeypatch):
    """Each process would draw its own batch, so a record could be in one step several times."""
    monkeypatch.setattr(torch.distributed, "is_initialized", lambda: True)
    monkeypatch.setattr(gossipd.private, "attach_plain", lambda *_, **__: pytest.fail("attached"))
    model, loader = nn.Linear(4, 1), DataLoader(TensorDataset(torch.zeros(8, 4)), 4)
    with pytest.raises(gossipd.Refused, match="a private script must be one process"):
        gossipd.private.attach(model, torch.optim.SGD(model.parameters()), loader)


def test_a_script_that_trains_alone_takes_its_steps():
    model = nn.Linear(4, 1)
    before = model.weight.detach().clone()
    loader = DataLoader(TensorDataset(torch.randn(8, 4)), 8)
    _, private, optimizer, loader = gossipd.private.attach(
        model, torch.optim.SGD(model.parameters(), lr=0.1), loader, alone=True
    )
    private(next(iter(loader))[0]).mean().backward()
    optimizer.step()
    assert not torch.equal(model.weight, before)
