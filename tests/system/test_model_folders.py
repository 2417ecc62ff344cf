"""`gossipctl model export FOLDER` at a real daemon, for a script with a model of PEFT."""

import json
import subprocess
import sys

import pytest
import torch

import gossipd
from cli.local.daemons import local_peer
from learner.imports import torchvision
from tests.system.waiting import wait_until

pytestmark = pytest.mark.filterwarnings("ignore")
JOB = {
    "algorithm": "dpsgd",
    "model": {"name": "script"},
    "training": {"rounds": 3, "local_steps": 1, "min_peers": 1},
}
WORDS = torch.tensor([[1, 5, 3]])


def gossipctl(*words):
    command = [sys.executable, "-m", "cli.gossipctl", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def test_a_folder_after_a_restart_and_of_a_stored_run_over_tcp(tmp_path):
    torchvision()
    transformers, peft = pytest.importorskip("transformers"), pytest.importorskip("peft")
    config = transformers.BertConfig(
        vocab_size=8, hidden_size=4, num_hidden_layers=1, num_attention_heads=1, intermediate_size=4
    )
    transformers.BertModel(config).save_pretrained(tmp_path / "base")
    base = transformers.BertForSequenceClassification.from_pretrained(tmp_path / "base")
    model = peft.get_peft_model(base, peft.LoraConfig(task_type="SEQ_CLS", r=2)).eval()
    data, outputs = tmp_path / "a", []

    def outputs_of(name):
        loaded = peft.AutoPeftModelForSequenceClassification.from_pretrained(tmp_path / name)
        return loaded(WORDS).logits

    with local_peer("a", data) as one:
        run = one.call("job.submit", job=JOB)["run"]
        peer = gossipd.attach(model, data_dir=data, evaluate=lambda: {"loss": len(outputs)})
        while not peer.finished:
            for weight in model.parameters():
                weight.data += torch.randn_like(weight) * weight.requires_grad
            outputs.append(model(WORDS).logits)
            peer.step()
        best = one.call("train.status")["best"]["round"]
        assert best < 3
        file = gossipctl("--data-dir", data, "model", "export", tmp_path / "file")
        assert (tmp_path / "file").is_file()
        assert "end its name with /" in file.stderr

    with local_peer("a", data, ["--control-tcp", "127.0.0.1:0"]) as one:
        wait_until(lambda: one.call("train.status")["state"] == "finished", 60, "it is back")
        assert one.call("train.status")["first_weights"] == "those of this peer's script"
        done = gossipctl("--data-dir", data, "--json", "model", "export", f"{tmp_path}/last/")
        answer = json.loads(done.stdout)
        assert answer["files"] == ["adapter_config.json", "adapter_model.safetensors"]
        assert sorted(path.name for path in (tmp_path / "last").iterdir()) == answer["files"]
        assert (answer["which"], answer["path"]) == ("last", str(tmp_path / "last"))
        assert torch.equal(outputs_of("last"), outputs[-1])

        one.call("train.stop")
        one.call("job.submit", job={"model": {"name": "linear"}})
        url = next(place for place in one.facts["control"] if not place.startswith("unix:"))
        remote = ("--url", url, "--token-file", data / "control.token")
        (tmp_path / "best").mkdir()
        done = gossipctl(*remote, "model", "export", tmp_path / "best", run, "--best")
        assert done.returncode == 0, done.stderr
        assert torch.equal(outputs_of("best"), outputs[best - 1])
