"""What an offered script gets from its owner's environment, and what the approval says of that."""

import json
import os
import subprocess
import sys

import pytest

from daemon.advice.consent import code_to_read
from daemon.config.loading import load_config
from daemon.job.offers.command import OfferedCommand, search_paths
from daemon.job.offers.files import Offer
from daemon.job.processes.reach import reach_to_read
from learner.job.reading import job_from_table
from learner.sandbox.confinement import environment, not_prevented, readable_places, with_home
from learner.schema import SchemaError

pytestmark = pytest.mark.skipif(
    bool(not_prevented()), reason="this system cannot confine processes"
)

VALUE = "made-up-4711"
SECRETS = ("CUDA_LICENSE_KEY", "PYTORCH_HUB_TOKEN", "LC_SSH_PASSWORD", "OMP_KEY", "HIP_SECRET")
PRINTS_VARIABLES = "import json, os\nprint(json.dumps(dict(os.environ)))\n"


@pytest.fixture
def configured(tmp_path, monkeypatch):
    """configured(names) is the configuration of an owner whose variables all have VALUE."""
    for name in (*SECRETS, "CUDA_VISIBLE_DEVICES", "HF_HUB_CACHE", "WANDB_MODE"):
        monkeypatch.setenv(name, VALUE)

    def load(names):
        flags = {
            "node.data_dir": str(tmp_path),
            "learner.script": f"{sys.executable} {{offer}}",
            "learner.code_variables": names,
        }
        return load_config(None, flags=flags, environ={})

    return load


def command_of(config):
    command = OfferedCommand.of(config, "train.py", digest="a" * 64, is_confined=True)
    command.write(Offer("train.py", {"train.py": PRINTS_VARIABLES}))
    return command


def of_owner(variables):
    return {name for name, value in variables.items() if value == VALUE}


def listed(places):
    return set(places[-1].partition(": ")[2].split(", "))


@pytest.mark.cold
@pytest.mark.quick
@pytest.mark.parametrize("names", [[], ["WANDB_MODE", "NOT_SET"]])
def test_a_script_gets_only_the_variables_that_the_approval_lists(configured, names):
    command = command_of(configured(names))
    seen = json.loads(subprocess.check_output(command.confined(search_paths())))
    assert of_owner(seen) == {"CUDA_VISIBLE_DEVICES", "HF_HUB_CACHE", *names} - {"NOT_SET"}
    shown = listed(command.readable_places())
    assert of_owner(seen) <= shown <= seen.keys() & os.environ.keys()


def test_the_code_of_a_model_gets_only_the_variables_that_the_approval_lists(configured):
    job = job_from_table({}, source="job")
    with with_home(reach_to_read(configured(["WANDB_MODE"]), job)) as reach:
        assert of_owner(environment(reach)) == {"CUDA_VISIBLE_DEVICES", "WANDB_MODE"}
        assert listed(readable_places(reach)) - {"PYTHONPATH"} <= environment(reach).keys()
        assert of_owner(environment(reach)) <= listed(readable_places(reach))


def test_other_users_cannot_read_a_named_variable_on_the_command_line(configured, monkeypatch):
    monkeypatch.setenv("SITE_TOKEN", "for-the-script-alone")
    words = command_of(configured(["SITE_TOKEN"])).confined(search_paths())
    assert "for-the-script-alone" not in " ".join(words)


@pytest.mark.parametrize("entry", ["NVIDIA_*", f"TOKEN={VALUE}", "$HOME", ""])
def test_an_owner_gives_whole_names(configured, entry):
    with pytest.raises(SchemaError, match="entry 2 is not the name of a variable") as refusal:
        configured(["WANDB_MODE", entry])
    assert VALUE not in str(refusal.value)


def test_without_paths_and_variables_the_approval_still_has_its_list(configured, monkeypatch):
    command = command_of(configured([]))
    monkeypatch.setattr(os, "environ", {})
    code = {"file": "a.py", "text": "", "before": None, "not_prevented": []}
    approval = code_to_read(code | {"reads": command.readable_places()})
    assert ":\n  of your environment variables: none\n" in approval
