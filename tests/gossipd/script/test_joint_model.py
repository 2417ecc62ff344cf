"""The claim of a joint model is checked against the weights, whoever has changed them."""

import copy

import pytest
import torch
from torch import nn
from torch.func import functional_call
from torch.optim import SGD

import gossipd
from gossipd.script.metrics import late_reports
from gossipd.script.model.fingerprint import Fingerprint
from gossipd.script.optimization.slow_weights import find_copies
from gossipd.script.turns.joint_model import check_at_exit, warn_if_changed
from learner.protocol.messages import ChooseCandidate, Evaluate, KeepCandidate, ScoreCandidate

WIDTH = 32


@pytest.fixture(autouse=True)
def _no_check_at_exit():
    yield
    check_at_exit(None)


def new_model():
    model = nn.Linear(WIDTH, 1, bias=False)
    model.weight.data = torch.arange(WIDTH).float()[None] * 8
    return model


def score(model):
    return {"sum": model(torch.ones(1, WIDTH)).item(), "records": 30}


def loop(peer, model, optimizer, after=lambda: None):
    while not peer.finished:
        model.weight.grad = torch.ones(1, WIDTH)
        optimizer.step()
        peer.step()
        after()
    return peer


def run_and_choose_first(learner, script, folder):
    """Train two rounds beside a neighbour at 0, and choose the first round's model."""
    learner.configure(rounds=2)
    _, sent = learner.round(1, torch.zeros(WIDTH))
    learner.ask(Evaluate())
    kept, _ = learner.ask(KeepCandidate("1", ()))
    learner.round(2, torch.zeros(WIDTH))
    again, _ = learner.ask(ScoreCandidate("1", kept.sha256))
    learner.ask(ChooseCandidate("1", kept.sha256, str(folder / "best"), 1, "sum", 2.0, ("ann",)))
    learner.finish()
    return script.ended(), sent / 2, (kept.score, again.score)


class TwoSequences(SGD):
    """Keeps a second sequence under `key`, and moves the weights away from it to evaluate."""

    def __init__(self, model, key):
        super().__init__(model.parameters(), lr=1)
        self.weight = model.weight
        self.key = key
        self.train_mode = True

    def step(self):
        assert self.train_mode
        state = self.state[self.weight]
        state[self.key] = self.weight.detach() - 3
        self.weight.data -= 1

    def eval(self):
        if self.train_mode:
            self.weight.data.lerp_(self.state[self.weight][self.key], -1.0)
        self.train_mode = False

    def train(self):
        if not self.train_mode:
            self.weight.data.lerp_(self.state[self.weight][self.key], 0.5)
        self.train_mode = True


@pytest.mark.parametrize("trains_again", [True, False])
def test_an_optimizers_other_sequence_is_neither_scored_nor_saved(
    learner, training, folder, capsys, trains_again
):
    model = new_model()
    optimizer = TwoSequences(model, "z")

    def evaluate():
        optimizer.eval()
        metrics = score(model)
        if trains_again:
            optimizer.train()
        return metrics

    def train():
        peer = gossipd.attach(model, optimizer, evaluate=evaluate, best="+sum")
        return loop(peer, model, optimizer)

    peer, best, scores = run_and_choose_first(learner, training(train), folder)
    assert scores == (best.sum().item(),) * 2
    peer.load_best()
    optimizer.eval()
    assert torch.equal(model.weight[0], best)
    assert peer.is_joint
    assert "WARNING" not in capsys.readouterr().err


class Handwritten(torch.optim.Optimizer):
    """A schedule-free optimizer with names of its own, which moves the weights in two writes."""

    def __init__(self, model, key):
        super().__init__(model.parameters(), {})
        self.weight = model.weight
        self.sequences = self.state[self.weight] if key else {}
        self.key = key
        self.mode = "steps"

    def step(self):
        assert self.mode == "steps"
        self.sequences[self.key] = self.weight.detach() - 3
        self.weight.data -= 1

    def eval(self):
        self.weight.data.div_(0.5).sub_(self.sequences[self.key])
        self.mode = "scores"

    def train(self):
        if self.mode == "scores":
            self.weight.data.add_(self.sequences[self.key]).mul_(0.5)
        self.mode = "steps"


@pytest.mark.parametrize("trains_again", [True, False])
@pytest.mark.parametrize("key", ["z", None], ids=["in its state", "elsewhere"])
@pytest.mark.parametrize(
    "output",
    [
        lambda model, x: model(x),
        lambda model, x: model.forward(x),
        lambda model, x: x @ model.weight.T,
    ],
    ids=["call", "forward", "function"],
)
def test_a_score_is_of_the_joint_model_or_is_withheld(
    learner, training, capsys, output, key, trains_again
):
    model = new_model()
    optimizer = Handwritten(model, key)

    def evaluate():
        optimizer.eval()
        loss = output(model, torch.ones(1, WIDTH)).item()
        if trains_again:
            optimizer.train()
        return {"loss": loss}

    def train():
        peer = gossipd.attach(model, optimizer, evaluate=evaluate)
        loop(peer, model, optimizer, after=optimizer.train)

    script = training(train)
    learner.configure(rounds=2)
    _, first = learner.round(1, torch.zeros(WIDTH))
    loss = learner.ask(Evaluate())[0].test_loss
    done, second = learner.round(2, torch.zeros(WIDTH))
    learner.finish()
    script.ended()
    assert loss == (first.sum().item() / 2 if key else None)
    assert ("WARNING" in capsys.readouterr().err) == (loss is None)
    assert second.equal(first / 2 - done.steps)  # the evaluation has not changed the training


def test_a_copy_under_an_unknown_key_ends_as_the_joint_model(learner, training):
    model = new_model()
    optimizer = TwoSequences(model, "shadow")
    script = training(lambda: loop(gossipd.attach(model, optimizer), model, optimizer))
    learner.configure(rounds=1)
    _, sent = learner.round(1, model.weight.detach()[0] + 10)
    learner.finish()
    peer = script.ended()
    joint = model.weight.detach().clone()
    optimizer.eval()
    assert not torch.equal(joint[0], sent)
    assert torch.equal(model.weight, joint)
    assert peer.is_joint


@pytest.mark.parametrize(
    ("kind", "keys"),
    [("ASGD", {"ax"}), ("AdamW", set()), ("Adagrad", set()), ("Rprop", set()), ("NAdam", set())],
)
def test_only_a_copy_of_the_weights_is_taken_for_one(kind, keys):
    torch.manual_seed(0)
    model = nn.Linear(16, 16)
    optimizer = getattr(torch.optim, kind)(model.parameters())
    for _ in range(3):
        model(torch.randn(4, 16)).square().mean().backward()
        optimizer.step()
    assert {found.key for found in find_copies([optimizer])} == keys


def swapping(model, average):
    own = model.weight.detach().clone()
    model.weight.data.copy_(average.weight)
    metrics = score(model)
    model.weight.data.copy_(own)
    return metrics


def leaving_it_loaded(model, average):
    model.load_state_dict(average.state_dict())
    return {"sum": 1.0, "records": 30}


def functional(model, weights):
    output = functional_call(model, weights, (torch.ones(1, WIDTH),))
    return {"sum": output.item(), "records": 30}


def in_vmap(model, average):
    def call(weight):
        return functional_call(model, {"weight": weight}, (torch.ones(WIDTH),))

    return {"sum": torch.vmap(call)(model.weight[None]).item(), "records": 30}


@pytest.mark.parametrize(
    ("evaluate", "warning"),
    [
        (swapping, "loads other weights into the model"),
        (leaving_it_loaded, "loads other weights into the model"),
        (lambda model, average: score(average), "calls a copy of the model"),
        (lambda model, average: score(copy.deepcopy(model)), None),
        (lambda model, average: score(average) | score(model), None),
        (lambda model, average: functional(model, average.state_dict()), "loads other weights"),
        (lambda model, average: functional(model, copy.deepcopy(model.state_dict())), None),
        (lambda model, average: functional(new_model().to("meta"), model.state_dict()), None),
        (in_vmap, None),
        (lambda model, average: swapping(model, average) | score(model), None),
    ],
    ids=["swap", "load", "copy", "equal", "teacher", "func", "equal func", "meta", "vmap", "both"],
)
def test_an_evaluation_of_other_weights_is_named_once_and_gives_no_score(
    learner, training, folder, capsys, evaluate, warning
):
    model, average = new_model(), new_model()
    optimizer = SGD(model.parameters(), lr=1)

    def train():
        options = {"evaluate": lambda: evaluate(model, average), "best": "+sum"}
        return loop(gossipd.attach(model, optimizer, **options), model, optimizer)

    _, best, scores = run_and_choose_first(learner, training(train), folder)
    assert scores == (None if warning else best.sum().item(),) * 2
    warnings = [line for line in capsys.readouterr().err.splitlines() if "WARNING" in line]
    assert [warning in line for line in warnings] == ([True] if warning else [])


@pytest.mark.parametrize("is_functional", [False, True])
def test_a_shared_average_is_scored(learner, training, capsys, is_functional):
    model = new_model()
    average = new_model().requires_grad_(False)
    optimizer = SGD(model.parameters(), lr=1)

    def evaluate():
        return functional(model, average.state_dict()) if is_functional else score(average)

    def train():
        peer = gossipd.attach(model, optimizer, shared=[average], evaluate=evaluate, best="+sum")
        return loop(peer, model, optimizer)

    script = training(train)
    learner.configure(rounds=1)
    learner.round(1, torch.zeros(2 * WIDTH))
    learner.ask(Evaluate())
    kept, _ = learner.ask(KeepCandidate("1", ()))
    learner.finish()
    script.ended()
    assert kept.score == average.weight.sum().item() != model.weight.sum().item()
    assert "WARNING" not in capsys.readouterr().err


def test_changed_weights_are_not_joint_during_the_run_or_after_it(learner, training, capsys):
    model = new_model()
    optimizer = SGD(model.parameters(), lr=1)
    answers = []

    def train():
        def ask():
            before = peer.is_joint
            model.weight.data += 1
            changed = peer.is_joint
            model.weight.data -= 1
            answers.append((before, changed, peer.is_joint))

        peer = gossipd.attach(model, optimizer)
        return loop(peer, model, optimizer, ask)

    script = training(train)
    learner.configure(rounds=2)
    for number in (1, 2):
        learner.round(number, torch.zeros(WIDTH))
    learner.finish()
    script.ended()
    assert answers == [(False, False, False), (True, False, True)] * 2
    warn_if_changed()
    assert "NOT the joint one" not in capsys.readouterr().err
    model.load_state_dict(new_model().state_dict())
    warn_if_changed()
    assert "NOT the joint one" in capsys.readouterr().err


def test_master_weights_are_named_once(learner, training, capsys):
    model = new_model()
    master = model.weight.detach().clone()

    def train():
        peer = gossipd.attach(model)
        while not peer.finished:
            model.weight.data.copy_(master.sub_(0.01))
            peer.step()

    script = training(train)
    learner.configure(rounds=3)
    for number in (1, 2, 3):
        learner.round(number, torch.zeros(WIDTH))
    learner.finish()
    script.ended()
    assert capsys.readouterr().err.count("overwrites the weights") == 1


def test_a_fingerprint_notices_other_values_but_no_other_form():
    torch.manual_seed(0)
    model = nn.Conv2d(32, 32, 3)
    model.bias.data[0] = -torch.inf
    fingerprint = Fingerprint(model.parameters())
    model.to(memory_format=torch.channels_last).bfloat16()
    assert fingerprint.matches()
    model.weight.data.neg_()  # which keeps all norms
    assert not fingerprint.matches()
    fingerprint.release([model])
    assert not fingerprint.matches()
    del model
    assert fingerprint.matches()


def test_taking_a_fingerprint_reads_no_value():
    """A tensor on the device "meta" has none, so that would raise."""
    weights = [torch.empty(100, 100, device="meta").t(), torch.empty(3, device="meta")]
    assert Fingerprint(weights).matches()


def test_weights_that_the_forward_pass_changes_are_not_taken_for_others(learner, training, capsys):
    model = nn.Embedding(1, WIDTH, max_norm=1.0)
    optimizer = SGD(model.parameters(), lr=1)

    def evaluate():
        return {"sum": model(torch.tensor([0])).sum().item()}

    script = training(
        lambda: loop(gossipd.attach(model, optimizer, evaluate=evaluate), model, optimizer)
    )
    learner.configure(rounds=2)
    learner.round(1, torch.full([WIDTH], 9.0))
    learner.ask(Evaluate())
    learner.round(2, torch.zeros(WIDTH))
    learner.finish()
    script.ended()
    assert "WARNING" not in capsys.readouterr().err


@pytest.fixture
def finished(learner, training):
    """A peer after its run, and its model, which has buffers."""
    model = nn.BatchNorm1d(2)
    optimizer = SGD(model.parameters(), lr=1)

    def train():
        peer = gossipd.attach(model, optimizer)
        while not peer.finished:
            model(torch.eye(2)).sum().backward()
            optimizer.step()
        return peer

    script = training(train)
    learner.configure(rounds=1)
    learner.round(1)
    learner.finish()
    return script.ended(), model


def test_no_step_is_left_for_a_script_that_attaches_to_a_finished_run(finished, training):
    _, model = finished
    peer = training(lambda: gossipd.attach(model, steps=200)).ended()
    assert peer.finished
    assert peer.steps_done == peer.steps == 200


def test_the_final_model_can_be_converted_by_swapping_its_tensors(finished):
    """That is how torch converts the tensors of FSDP2."""
    peer, model = finished
    torch.__future__.set_swap_module_params_on_conversion(True)
    try:
        model.bfloat16()
    finally:
        torch.__future__.set_swap_module_params_on_conversion(False)
    assert peer.is_joint


def test_a_final_metric_is_dropped_only_for_other_weights_and_never_unsaid(
    finished, monkeypatch, capsys
):
    peer, model = finished
    stored = {}
    monkeypatch.setattr(
        late_reports, "call", lambda _, __, params: stored.update(params["metrics"])
    )
    model(torch.eye(2) * 9)  # moves the buffers
    peer.report(first=1)
    model.weight.data += 1
    peer.report(second=2)
    peer.report(second=2)
    assert stored == {"first": 1}
    assert capsys.readouterr().err.count("lacks the final values of second") == 1
