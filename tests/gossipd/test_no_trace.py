"""A network's only peer trains as it does without gossipd, and leaves nothing behind."""

import gc
import sys
import weakref
from collections import OrderedDict
from pathlib import Path

import pytest
import torch
from torch import nn

import gossipd
from gossipd.script.subclasses import plain
from learner.protocol.messages import Evaluate
from tests.gossipd.pytorch_ways import HELD_OUT, WAYS, WIDTH, Wrapper

ROUNDS = 3
STEPS = 2


@pytest.fixture
def graphs(monkeypatch):
    """The graphs of all calls of torch.compile, also torchao's. No machine code is made."""
    graphs = []
    original = torch.compile

    def backend(graph, _):
        graphs.append(graph)
        return graph

    monkeypatch.setattr(
        torch, "compile", lambda *args, **options: original(*args, **options | {"backend": backend})
    )
    yield graphs
    torch.compiler.reset()


@pytest.fixture
def without_collector():
    gc.disable()
    yield
    gc.enable()


def run_job(learner, **job):
    """Run all rounds without a neighbour. Returns the last evaluation."""
    learner.limit_s = 60
    learner.configure(rounds=ROUNDS, local_steps=STEPS, **job)
    for number in range(1, ROUNDS + 1):
        learner.round(number)
        evaluation, _ = learner.ask(Evaluate())
    learner.finish()
    return evaluation


@pytest.mark.filterwarnings("ignore")  # of the libraries
@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_the_only_peer_has_the_same_weights_and_graphs(learner, training, graphs, monkeypatch, way):
    def train(*, attaches):
        torch.compiler.reset()
        torch.manual_seed(0)
        script = way()
        if attaches:
            optimizer = script.optimizer if script.names_optimizer else None
            script.peer = gossipd.attach(script.model, optimizer, evaluate=script.evaluate)
        graphs.clear()
        torch.manual_seed(1)  # the learner's thread shares the generator
        for _ in range(ROUNDS):
            for _ in range(STEPS):
                script.step(torch.randn(32, WIDTH))
            with torch.no_grad():  # the script's own validation shares its graph with gossipd's
                script.model.eval()
                script.evaluate()
                script.model.train()
        weights = [plain(tensor) for tensor in script.model.state_dict().values()]
        return script, weights, len(graphs)

    with monkeypatch.context() as patch:  # earlier tests have left gossipd's hook there
        patch.setattr(
            sys.modules["torch.optim.optimizer"], "_global_optimizer_pre_hooks", OrderedDict()
        )
        _, expected_weights, expected_graphs = train(attaches=False)
    thread = training(lambda: train(attaches=True))
    try:
        evaluation = run_job(learner, algorithm="scaffold")
    finally:
        script, weights, graph_count = thread.ended()
    assert script.peer.finished
    torch.testing.assert_close(weights, expected_weights, rtol=0, atol=0)
    assert graph_count == expected_graphs
    assert evaluation.counted == HELD_OUT
    traced = filter(None, (code() for code in torch._dynamo.convert_frame.input_codes.seen))
    package = Path(gossipd.__file__).parent
    assert not [code for code in traced if package in Path(code.co_filename).parents]


def nesterov(model):
    return torch.optim.SGD(model.parameters(), 0.01, momentum=0.9, nesterov=True)


def take_step(model, optimizer):
    model.zero_grad()
    loss = model(torch.ones(2, 3)).square().mean()
    loss.backward()
    optimizer.step()
    return loss


@pytest.mark.usefixtures("without_collector")
@pytest.mark.parametrize(
    ("kind", "job"),
    [
        ("usual", {"algorithm": "scaffold"}),
        ("usual", {"algorithm": "qg-dsgdm"}),
        ("usual", {"round_s": 0.1}),
        ("wrapped", {"algorithm": "scaffold"}),
        ("unnamed", {}),
        ("dictionary", {}),
        ("ends", {"algorithm": "scaffold"}),
    ],
)
def test_a_peer_that_has_left_keeps_no_model(learner, training, kind, job):
    def train():
        model = nn.Linear(3, 1)
        inner = nesterov(model)
        optimizer = Wrapper(inner) if kind == "wrapped" else inner
        peer = gossipd.attach(
            dict(model.named_parameters()) if kind == "dictionary" else model,
            None if kind == "unnamed" else optimizer,
            evaluate=lambda: {"loss": model.bias.item()},
        )
        while peer.is_in_job:
            loss = take_step(model, optimizer)
            peer.step(loss if kind == "usual" else None)
            if kind == "ends" and peer.steps_done:
                peer.end()
        return peer, [weakref.ref(part) for part in (model, model.weight, inner)]

    def train_and_look():
        peer, references = train()
        return peer, [reference() for reference in references]

    thread = training(train_and_look)
    if kind == "ends":
        learner.configure(**job)
        learner.round(1)
    else:
        run_job(learner, **job)
    peer, alive = thread.ended()
    assert alive == [None] * 3
    peer.report(score=1)
    peer.wait()
    peer.end()
    peer.close()
    assert not peer.step()
    assert peer.steps_done > 0


@pytest.mark.usefixtures("training", "without_collector")
def test_the_hooks_end_with_their_peer():
    model = nn.Linear(3, 1)
    optimizer = nesterov(model)
    peer = gossipd.attach(model, optimizer, alone=True)
    take_step(model, optimizer)
    assert peer.steps_done == 1
    del peer
    take_step(model, optimizer)
    assert not optimizer._optimizer_step_pre_hooks
    assert not optimizer._optimizer_step_post_hooks


@pytest.mark.filterwarnings("ignore")
@pytest.mark.usefixtures("training", "without_collector")
def test_a_private_optimizer_ends_with_its_script():
    pytest.importorskip("opacus")
    from gossipd import private

    model = nn.Linear(3, 1)
    records = torch.utils.data.TensorDataset(torch.ones(4, 3))
    attached = private.attach(
        model, nesterov(model), torch.utils.data.DataLoader(records), alone=True
    )
    optimizer = weakref.ref(attached[2])
    del attached
    assert optimizer() is None


@pytest.mark.parametrize(("then", "warnings"), [("same", 1), ("new optimizer", 1), ("new peer", 0)])
def test_steps_after_the_end_are_noticed_without_the_peer(
    learner, training, capsys, then, warnings
):
    def train():
        model = nn.Linear(3, 1)
        optimizer = nesterov(model)
        gossipd.attach(model, optimizer)
        for _ in range(ROUNDS * STEPS):
            take_step(model, optimizer)
        if then == "new optimizer":
            optimizer = nesterov(model)
        if then == "new peer":
            gossipd.attach(model, optimizer, alone=True)
        for _ in range(2):
            take_step(model, optimizer)

    thread = training(train)
    run_job(learner)
    thread.ended()
    assert capsys.readouterr().err.count("trains on after") == warnings


@pytest.mark.parametrize("names_optimizer", [True, False])
def test_a_counted_step_in_a_cuda_graph_is_refused(learner, training, monkeypatch, names_optimizer):
    def train():
        model = nn.Linear(3, 1)
        optimizer = nesterov(model)
        peer = gossipd.attach(model, optimizer if names_optimizer else None)
        with monkeypatch.context() as patch:
            patch.setattr(torch.cuda, "is_initialized", lambda: True)
            patch.setattr(torch.cuda, "is_current_stream_capturing", lambda: True)
            if not names_optimizer:
                take_step(model, optimizer)
            with pytest.raises(gossipd.Refused, match="after each replay"):
                (optimizer if names_optimizer else peer).step()
        while not peer.finished:
            peer.step(take_step(model, optimizer))

    thread = training(train)
    run_job(learner, algorithm="scaffold")
    thread.ended()


@pytest.mark.parametrize("capturable", [True, False])
@pytest.mark.parametrize("has_graph", [True, False])
def test_an_optimizer_that_was_captured_before_attach_is_refused(
    monkeypatch, tmp_path, capturable, has_graph
):
    class Graph:
        pass

    model = nn.Linear(3, 1)
    optimizer = torch.optim.Adam(model.parameters())
    take_step(model, optimizer)
    optimizer.param_groups[0]["capturable"] = capturable  # such a step needs a GPU
    monkeypatch.setattr(torch.cuda, "is_initialized", lambda: True)
    monkeypatch.setattr(torch.cuda, "CUDAGraph", Graph)
    monkeypatch.delitem(sys.modules, "torch._inductor.cudagraph_trees", raising=False)
    model.graph = Graph() if has_graph else None
    is_refused = capturable and has_graph
    with pytest.raises(gossipd.Refused if is_refused else gossipd.NotRunning) as raised:
        gossipd.attach(model, optimizer, data_dir=tmp_path)
    assert ("after each replay" in str(raised.value)) == is_refused
