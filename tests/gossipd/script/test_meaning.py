"""Labels, vocabulary and adapters: what a model tells of itself, and how peers compare that."""

from types import SimpleNamespace

import pytest
import torch

from gossipd.script.model import frozen
from gossipd.script.model.agreement import frozen_hashes_of, optional_properties_of, properties_of
from gossipd.script.processes.ranks import Ranks
from learner.imports import torchvision
from learner.protocol import tensors

LABELS = f"{tensors.OPTIONAL}id2label"


def difference(here, there):
    """'' if the daemons of two scripts, each (facts, marks), mix them; else what they say."""
    digests = tuple(tensors.digest(facts) for facts, _ in (here, there))
    meanings = tuple(tensors.meaning(*one) for one in (here, there))
    has_body = frozen.agree(frozen.digest(here[1]), frozen.digest(there[1]))
    if has_body and tensors.mean_the_same(digests, meanings):
        return ""
    mine, theirs = ({**facts, frozen.HASHES_PROPERTY: marks} for facts, marks in (here, there))
    return tensors.differences(mine, theirs, "at anna")


def said(model, tokenizer=None):
    told = {
        tensors.OPTIONAL + name: words
        for name, words in optional_properties_of(model, tokenizer).items()
    }
    return properties_of(model, None, Ranks()) | told, frozen_hashes_of(model, Ranks())


def test_a_fact_that_one_side_knows_is_no_difference():
    classes, labels = {"classes": ["a"]}, {LABELS: ["no", "yes"]}
    more = labels | {f"{tensors.OPTIONAL}r": ["2"]}
    assert difference((classes | labels, []), (classes, [])) == ""
    assert difference((labels, []), (more, [])) == ""
    assert difference(({LABELS: ["yes", "no"]}, []), (more, [])) == (
        "the model's id2label is yes, no here and no, yes at anna"
    )
    assert difference((classes | more, []), ({"classes": ["b"]} | labels, [])) == (
        "classes is a here and b at anna"
    )


def test_earlier_releases_compare_what_they_did():
    samples = {frozen.SAMPLES_PROPERTY: ["w 12345678"]}
    assert tensors.digest(samples | {LABELS: ["no"]}) == tensors.digest(samples) != ""
    newer = samples | {LABELS: ["no"]}, [frozen.hash_tensor("w", torch.ones(1))]
    assert difference(newer, (samples, [])) == ""
    assert "frozen weights is w 12345678" in difference(
        newer, ({frozen.SAMPLES_PROPERTY: ["w 0"]}, [])
    )


def test_the_longest_meaning_can_be_sent():
    facts = {f"{tensors.OPTIONAL}{n}": ["x"] for n in range(tensors.MAX_OPTIONAL)} | {"a": ["b"]}
    assert len(tensors.meaning(facts, [])) <= tensors.MAX_MEANING


def test_a_vocabulary_is_compared_by_its_content():
    def tokenizer(**tokens):
        return SimpleNamespace(get_vocab=lambda: tokens)

    mine = said({}, tokenizer(a=0, b=1))
    assert mine == said({}, SimpleNamespace(tokenizer=tokenizer(b=1, a=0)))
    assert "vocabulary is 2 tokens with the digest" in difference(
        mine, said({}, tokenizer(a=1, b=0))
    )
    assert said({}, object()) == ({}, [])


def test_precisions_agree_or_are_named():
    def loaded(kind):
        torch.manual_seed(0)
        return said(torch.nn.Linear(64, 64).requires_grad_(False).to(kind))

    assert difference(loaded(torch.bfloat16), loaded(torch.float32)) == ""
    assert difference(loaded(torch.float16), loaded(torch.float16)) == ""
    assert difference(loaded(torch.float16), loaded(torch.bfloat16)).startswith(
        "the frozen tensor weight is float16 here and bfloat16 at anna"
    )


@pytest.mark.filterwarnings("ignore")
def test_peft_classifiers(tmp_path):
    torchvision()
    transformers, peft = pytest.importorskip("transformers"), pytest.importorskip("peft")
    sizes = {"vocab_size": 16, "hidden_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
    body = transformers.BertModel(transformers.BertConfig(intermediate_size=8, **sizes))
    for folder in "ab":
        body.save_pretrained(tmp_path / folder)

    def classifier(folder="a", labels=("no", "yes"), **settings):
        named = {"id2label": dict(enumerate(labels))} if labels else {}
        model = transformers.BertForSequenceClassification.from_pretrained(
            tmp_path / folder, **named
        )
        usual = {"task_type": "SEQ_CLS", "r": 2, "target_modules": ["query", "value"]}
        return said(peft.get_peft_model(model, peft.LoraConfig(**usual | settings)))

    first = classifier()  # each has another random head
    for same in (
        {"folder": "b", "lora_alpha": 8.0, "lora_dropout": 0.1},
        {"target_modules": r".*\.(value|query)"},
        {"labels": ()},
    ):
        assert difference(classifier(**same), first) == ""
    for other, words in (
        ({"labels": ("yes", "no")}, "id2label is yes, no here and no, yes"),
        ({"r": 4}, "r is 4 here and 2"),
        ({"lora_alpha": 64}, "lora_alpha is 64 here and 8"),
        ({"use_rslora": True}, "use_rslora is True here and False"),
        ({"alpha_pattern": {"query": 4}}, "alpha_pattern is query=4 here and empty"),
    ):
        assert difference(classifier(**other), first) == f"the model's {words} at anna"
    found = difference(classifier(target_modules=["key"]), first)
    assert found.startswith("the model's target_modules is key here and query, value at anna")
