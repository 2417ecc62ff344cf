"""What must be equal at all peers although it is not exchanged."""

import pytest
import torch
from torch import nn

import gossipd
from gossipd.script.model.agreement import properties_of
from gossipd.script.processes.ranks import Ranks
from learner.protocol.messages import RunLocal, SaveCheckpoint
from tests.gossipd.conftest import LearnerThread


def with_frozen_layer(seed=0):
    torch.manual_seed(seed)
    model = nn.Sequential(nn.Linear(3, 2), nn.Linear(2, 1))
    model[0].requires_grad_(False)
    return model


def facts(model, **agree):
    return properties_of(model, agree, Ranks())


def test_frozen_weights_are_compared_by_their_values():
    one, same, other = (facts(with_frozen_layer(seed)) for seed in (0, 0, 1))
    assert one == same != other
    assert [word.split()[0] for word in one["frozen weights"]] == ["0.weight", "0.bias"]


def test_neither_their_type_nor_wrappers_matter():
    model = with_frozen_layer()
    expected = facts(model)
    assert facts(torch.nn.DataParallel(model)) == expected
    assert facts(model.bfloat16()) == expected


def test_a_model_without_frozen_weights_has_no_facts():
    assert facts(nn.Linear(1, 1)) == facts({"w": torch.ones(1)}) == {}


@pytest.mark.parametrize(
    ("value", "words"),
    [
        (["cat", "dog"], ["cat", "dog"]),
        ({"b": 2, "a": [1]}, ["a: [1]", "b: 2"]),
        ({"dog", "cat"}, ["cat", "dog"]),
        ("bert", ["bert"]),
        (0.5, ["0.5"]),
        ([], ["nothing"]),
    ],
)
def test_what_a_script_names_is_compared_as_words(value, words):
    assert facts({}, x=value) == {"x": words}


def test_long_lists_are_compared_by_a_digest():
    vocabulary = {f"word{number}": number for number in range(50_000)}
    (word,) = facts({}, tokenizer=vocabulary)["tokenizer"]
    assert word.startswith("50000 words with the digest ")
    vocabulary["word7"] = 8
    assert facts({}, tokenizer=vocabulary)["tokenizer"] != [word]


def test_an_object_cannot_be_compared():
    with pytest.raises(TypeError, match=r"agree\['tokenizer'\] must be .*not object.*get_vocab"):
        facts({}, tokenizer=object())


def test_a_script_that_replaces_another_has_to_agree_with_it(learner, training, folder):
    """Also after a restart of the learner."""

    def attach(*classes):
        peer = gossipd.attach({"w": torch.ones(2)}, agree={"classes": classes})
        peer.close()

    first = training(lambda: attach("cat", "dog"))
    learner.configure()
    learner.ask(SaveCheckpoint())
    learner.ask(RunLocal(1))
    first.ended()  # or it would attach to the next learner
    learner.close()
    again = LearnerThread(folder)
    again.configure(resume=True)
    wrong = training(lambda: attach("cat", "fox"))
    with pytest.raises(gossipd.Refused, match="classes is cat, fox here and cat, dog in the run"):
        wrong.ended()
    again.close()


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16, torch.float8_e4m3fn])
def test_large_frozen_tensors_of_any_precision_are_compared(dtype):
    values = torch.arange(20_000.0).remainder(7).view(100, 200)  # exact in all of these

    def frozen(weight):
        model = nn.Linear(1, 1)
        model.base = nn.Parameter(weight, requires_grad=False)
        return facts(model)

    assert frozen(values.to(dtype)) == frozen(values) != frozen((values + 1).to(dtype))


@pytest.mark.parametrize(
    "tensor",
    [
        torch.eye(3).to_sparse(),
        torch.ones(3, dtype=torch.complex64),
        torch.ones(3).to(torch.float8_e4m3fn),
        torch.ones(3, dtype=torch.uint8).view(torch.float4_e2m1fn_x2),
    ],
    ids=["sparse", "complex", "float8", "float4"],
)
def test_constants_of_any_kind_stay_with_the_script(learner, script, tensor):
    model = nn.Linear(1, 1)
    model.frozen = nn.Parameter(tensor, requires_grad=False)
    model.register_buffer("constant", tensor)
    running = script(model, steps=0)
    assert learner.configure().dimension == 2
    learner.finish()
    assert running.ended().error is None


def test_a_script_with_one_other_frozen_value_is_refused(learner, training, folder):
    def attach(change):
        model = nn.Linear(1, 1)
        model.base = nn.Parameter(torch.ones(20_000), requires_grad=False)
        model.base[1] += change  # between two of the samples that earlier releases compare
        gossipd.attach(model).close()

    first = training(lambda: attach(0))
    learner.configure()
    learner.ask(SaveCheckpoint())
    learner.ask(RunLocal(1))
    first.ended()
    learner.close()
    again = LearnerThread(folder)
    again.configure(resume=True)
    with pytest.raises(gossipd.Refused, match="frozen tensor base has other values here than in"):
        training(lambda: attach(1)).ended()
    again.close()
