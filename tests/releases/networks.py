"""Real daemons and training scripts of any release."""

import json
import subprocess
import sys

from cli.local.daemons import local_peer
from gossipd.launch import module_command
from tests.releases.test_studies import LIMIT_S, prefix_of


class Network:
    """Daemons and scripts of any release, which end with the test."""

    def __init__(self, folder, stack, script):
        self.folder = folder
        self._stack = stack
        (folder / "train.py").write_text(script)

    def write_job(self, rounds, min_peers=1):
        training = f"rounds = {rounds}\nlocal_steps = 2\nmin_peers = {min_peers}\n"
        (self.folder / "job.toml").write_text(f'[model]\nname = "script"\n[training]\n{training}')
        return ["--job", str(self.folder / "job.toml")]

    def daemon(self, name, commit, *flags):
        peer = local_peer(name, self.folder / name, flags, prefix=prefix_of(commit))
        return self._stack.enter_context(peer)

    def script(self, peer, commit, *arguments):
        variable = f"GOSSIPD_DATA_DIR={peer.data_dir}"
        return self._start(*prefix_of(commit), variable, sys.executable, "train.py", *arguments)

    def run(self, commit, *flags):
        """Start `gossipd run` for the founder."""
        program = [*prefix_of(commit), *module_command("cli.gossipd"), "run"]
        return self._start(*program, "--data-dir", self.folder / "ann", *flags, "train.py")

    def _start(self, *command):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = subprocess.Popen(command, cwd=self.folder, text=True, **pipes)
        self._stack.enter_context(process)
        self._stack.callback(process.terminate)
        return process


def stop(*processes):
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait(LIMIT_S)


def outcome_of(process):
    """Return what a script has printed at its end, and what it was told."""
    output, errors = process.communicate(timeout=LIMIT_S)
    assert process.returncode == 0, errors
    return json.loads(output), errors


def algorithm_at(peer):
    algorithm = peer.call("job.show")["job"]["algorithm"]
    return algorithm["name"], algorithm["weighting"]
