"""A script's model of transformers or PEFT as a folder, against what these libraries load and save.
The models are tiny and made here."""

import json
import zipfile

import pytest
import torch
from safetensors.torch import load_file, save_file

import gossipd
from gossipd.exports.archive import check_files
from learner.errors import LearnerError
from learner.imports import torchvision
from learner.protocol.messages import Export
from learner.script.folder import assemble
from tests.gossipd.test_trainers import beside

# What the libraries warn about is not ours to change.
pytestmark = pytest.mark.filterwarnings("ignore")
SIZES = {
    "vocab_size": 16, "hidden_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2,
    "intermediate_size": 8,
}  # fmt: skip
WORDS = {"input_ids": torch.tensor([[1, 5, 3, 9]])}
PICTURE = {"pixel_values": torch.linspace(-1, 1, 192).reshape(1, 3, 8, 8)}


@pytest.fixture
def transformers():
    torchvision()
    return pytest.importorskip("transformers")


@pytest.fixture
def peft(transformers):
    return pytest.importorskip("peft")


@pytest.fixture
def exported(learner, folder, wait_for_learner):
    """Train a model for two rounds, and export it."""

    def export(model, **options):
        def train():
            wait_for_learner()
            peer = gossipd.attach(model, **options)
            while not peer.finished:
                for weight in model.parameters():
                    weight.data += 0.2 * torch.randn_like(weight) * weight.requires_grad
                peer.step()

        assert beside(learner, train, rounds=2)[0] is None
        learner.ask(Export(str(folder / "file")))
        (folder / "out").mkdir()
        assemble(folder / "file", folder / "checkpoints", folder / "out")
        return folder / "out"

    return export


def pretrained(kind, config, folder, **options):
    kind(config).save_pretrained(folder / "base")
    return kind.from_pretrained(folder / "base", **options)


def language_model(transformers, folder, **options):
    config = transformers.LlamaConfig(**SIZES, tie_word_embeddings=True)
    return pretrained(transformers.LlamaForCausalLM, config, folder, **options)


def assert_same_outputs(one, other, inputs=WORDS):
    assert torch.equal(one.eval()(**inputs).logits, other.eval()(**inputs).logits)


def assert_same_tensors(ours, theirs):
    ours, theirs = load_file(ours), load_file(theirs)
    assert {k: v.dtype for k, v in ours.items()} == {k: v.dtype for k, v in theirs.items()}
    assert all(torch.equal(ours[name], theirs[name]) for name in ours)


@pytest.mark.parametrize(
    "case", ["tied", "bfloat16", "frozen", "compiled", "ddp", "renamed", "experts", "statistics"]
)
def test_a_whole_model_loads_with_the_same_outputs(case, exported, transformers, folder, request):
    auto, inputs = transformers.AutoModelForCausalLM, WORDS
    if case in ("renamed", "statistics"):
        auto, inputs = transformers.AutoModelForImageClassification, PICTURE
    if case == "renamed":
        config = transformers.ViTConfig(**SIZES, image_size=8, patch_size=4)
        model = pretrained(transformers.ViTForImageClassification, config, folder)
    elif case == "statistics":
        config = transformers.ResNetConfig(embedding_size=4, hidden_sizes=[4], depths=[1])
        model = pretrained(transformers.ResNetForImageClassification, config, folder).train()
        model(pixel_values=torch.randn(4, 3, 8, 8))
    elif case == "experts":
        config = transformers.MixtralConfig(**SIZES, num_key_value_heads=2, num_local_experts=2)
        model = pretrained(transformers.MixtralForCausalLM, config, folder)
    else:
        dtype = torch.bfloat16 if case in ("bfloat16", "frozen") else torch.float32
        model = language_model(transformers, folder, dtype=dtype)
    if case == "frozen":
        model.model.embed_tokens.requires_grad_(False)
        model.model.layers[0].mlp.requires_grad_(False)
    attached = torch.compile(model, backend="eager") if case == "compiled" else model
    if case == "ddp":
        store = torch.distributed.HashStore()
        torch.distributed.init_process_group("gloo", store=store, rank=0, world_size=1)
        request.addfinalizer(torch.distributed.destroy_process_group)
        attached = torch.nn.parallel.DistributedDataParallel(model)
    out = exported(attached)
    loaded, told = auto.from_pretrained(out, output_loading_info=True)
    assert not any(told.values())
    assert_same_outputs(loaded, model, inputs)
    model.save_pretrained(folder / "own")
    assert {p.name for p in out.iterdir()} == {p.name for p in (folder / "own").iterdir()}
    assert (out / "config.json").read_text() == (folder / "own" / "config.json").read_text()
    if case != "experts":  # the library splits them when it saves
        assert_same_tensors(out / "model.safetensors", folder / "own" / "model.safetensors")
    if case == "renamed":
        assert load_file(out / "model.safetensors").keys() != model.state_dict().keys()


def test_a_classifier_with_lora_is_what_peft_saves(exported, transformers, peft, folder):
    transformers.BertModel(transformers.BertConfig(**SIZES)).save_pretrained(folder / "base")

    def base():  # with a new head each time
        return transformers.AutoModelForSequenceClassification.from_pretrained(folder / "base")

    model = peft.get_peft_model(base(), peft.LoraConfig(task_type="SEQ_CLS", r=2), "mine")
    words = ["[UNK]", "[CLS]", "[SEP]", "[PAD]", "[MASK]", "card"]
    tokenizer = transformers.BertTokenizer(vocab={word: k for k, word in enumerate(words)})
    out = exported(model, tokenizer=tokenizer)
    assert_same_outputs(peft.PeftModel.from_pretrained(base(), out), model)
    assert_same_outputs(peft.AutoPeftModelForSequenceClassification.from_pretrained(out), model)
    assert transformers.AutoTokenizer.from_pretrained(out)("card") == tokenizer("card")
    model.save_pretrained(folder / "own")
    own = folder / "own" / "mine"
    assert_same_tensors(out / "adapter_model.safetensors", own / "adapter_model.safetensors")
    assert (out / "adapter_config.json").read_text() == (own / "adapter_config.json").read_text()


@pytest.mark.parametrize("case", ["bfloat16", "more words", "norms too", "prompt", "add_adapter"])
def test_an_adapter_loads_with_the_same_outputs(case, exported, transformers, peft, folder):
    dtype = torch.bfloat16 if case == "bfloat16" else torch.float32
    model = language_model(transformers, folder, dtype=dtype)
    base = transformers.AutoModelForCausalLM.from_pretrained(folder / "base", dtype=dtype)
    config = peft.LoraConfig(task_type="CAUSAL_LM", r=2)
    if case == "prompt":
        config = peft.PromptTuningConfig(task_type="CAUSAL_LM", num_virtual_tokens=2)
    if case == "more words":  # each with other random rows
        for one in (model, base):
            one.resize_token_embeddings(20, mean_resizing=False)
    if case == "add_adapter":
        model.add_adapter(config)
    else:
        model = peft.get_peft_model(model, config)
    if case == "norms too":  # PEFT itself would not save them
        model.get_base_model().model.norm.requires_grad_(True)
    assert_same_outputs(peft.PeftModel.from_pretrained(base, exported(model)), model)


def test_a_model_without_a_folder_is_trained_all_the_same(
    exported, transformers, peft, folder, capsys
):
    config = peft.PromptEncoderConfig(
        task_type="CAUSAL_LM", num_virtual_tokens=2, encoder_hidden_size=4
    )
    with pytest.raises(LearnerError, match=r"computes prompt_embeddings .* Save it in the script"):
        exported(peft.get_peft_model(language_model(transformers, folder), config))
    assert "cannot be exported as a folder" in capsys.readouterr().err


def test_another_model_has_no_folder(exported):
    with pytest.raises(LearnerError, match="only a model of transformers or PEFT"):
        exported(torch.nn.Linear(2, 1))


def archive(path, tensors, members=()):
    with zipfile.ZipFile(path, "w") as file:
        file.writestr("recipe.json", json.dumps({"weights": "w.safetensors", "tensors": tensors}))
        for name, data in dict(members).items():
            file.writestr(name, data)


def test_a_best_model_from_before_layers_were_unfrozen_has_its_frozen_values(tmp_path):
    tensors = {name: [name, "float32", [1]] for name in ("head", "body")}
    archive(tmp_path / "folder-1.zip", tensors, {"tensors/body": torch.ones(1).numpy().tobytes()})
    archive(tmp_path / "folder-2.zip", tensors)
    for name, state in (("best", {"head": 2.0}), ("last", {"head": 3.0, "body": 4.0})):
        save_file({key: torch.tensor([value]) for key, value in state.items()}, tmp_path / "file")
        (tmp_path / name).mkdir()
        assemble(tmp_path / "file", tmp_path, tmp_path / name)
        assert load_file(tmp_path / name / "w.safetensors") == {"body": 1.0} | state


@pytest.mark.parametrize(
    ("tensors", "members", "error"),
    [
        ({}, {"files/../out.json": "{}"}, "no plain name"),
        ({}, {"files/w.safetensors": ""}, "one name"),
        ({"a": ["a", "load", [1]]}, {}, "no type of tensors"),
        ({"a": ["mean", "float32", [1]]}, {"tensors/mean": "12345"}, "wrong size"),
        ({"a": ["mean", "float32", [1]]}, {}, 'needs mean, .*model.buffers = "keep"'),
    ],
)
def test_what_a_script_says_is_checked(tmp_path, tensors, members, error):
    archive(tmp_path / "folder-1.zip", tensors, members)
    save_file({"a": torch.ones(1)}, tmp_path / "file")
    (tmp_path / "out").mkdir()
    with pytest.raises(LearnerError, match=error):
        assemble(tmp_path / "file", tmp_path, tmp_path / "out")
    assert not [*(tmp_path / "out").iterdir()]


@pytest.mark.parametrize(
    "files",
    [
        *([(name, 1)] for name in ("", ".hidden", "a/b", "a\\b", "-a", "a\n", "x" * 81)),
        [("result.json", 1)],
        [("a", 1), ("A", 1)],
        [("a", 1 << 30)],
        [(f"a{k}", 1) for k in range(65)],
    ],
)
def test_names_of_files_are_plain_and_bounded(files):
    with pytest.raises(ValueError, match="file"):
        check_files(files)
