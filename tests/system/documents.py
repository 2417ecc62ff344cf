"""A reader who does what a document shows: its commands, and a folder in which they can be run.

Rules kept here:
- commands run as they are written, but for a few `EXAMPLES` and words in capitals, for which the
  reader looks up what they stand for;
- `gossipd start` and `gossipd run` run on until the document ends, each on a machine of its own
  (a data directory). Beside a daemon that runs, `gossipd run` ends before the next step;
- `gossipctl` and `gossipd run` use the founder of the last network, unless they name another peer.
"""

from __future__ import annotations

import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from PIL import Image

from cli.local.daemons import end_process, is_finished
from docs.programs.page_parts import NOTE
from examples import sample_data
from gossipd import manual
from gossipd.client import ControlError, Target, call
from tests.system.waiting import wait_until

if sys.platform != "win32":  # there, the pages are only read
    from tests.forks import client as forks

ROOT = Path(__file__).parents[2]
# The hand-written pages, by their paths in docs/.
PAGES = {
    "README.md": ROOT / "README.md",
    **{
        f"{name}.md": path
        for name, path in manual.pages().items()
        if not (name.startswith("reference/") and NOTE in path.read_text("utf-8"))
    },
}
GUIDE = [f"{name}.md" for name in manual.contents()["Guide"]]
# The pages that a reader follows in one folder. Those of the guide build on each other.
DOCUMENTS = {"guide": GUIDE, **{name: [name] for name in PAGES if name not in GUIDE}}
NOT_HERE = (
    "make wheel",  # .ci/release does
    "make installer",  # needs minutes, and NSIS
    "make test",  # runs this test
    "python mean.py",  # tests/system/test_daemon_average.py also compares its output
    # tests/deploy/test_other_environment.py has such an environment.
    "gossipd run ~/my-env/",
    "gossipd local --compare ~/my-env/",
    'gossipd start --train "/home/ann/my-env/',
    "gossipctl --url https://",  # a daemon elsewhere: tests/system/test_control_attacks.py has one
)
BUILD = """
from math import prod
from torch import nn
def build(input_shape, classes, **options):
    return nn.Sequential(nn.Flatten(), nn.Linear(prod(input_shape), classes))
"""
# What a reader has done before, who is sent to these parts of first-network.md.
BEFORE = {
    "[the tour's network](": [
        "gossipd start --data-dir tour/alice --name alice --job examples/tour.toml",
        "gossipd start --data-dir tour/bob --name bob --join TICKET",
        "gossipctl wait --round 200",
    ],
    "[the tour's model](": [
        "gossipd init ward --data ward.csv --predict outcome",
        "gossipd start --data-dir ward/alice --name alice --config ward/gossipd.toml --job"
        " ward/job.toml",
        "gossipd start --data-dir ward/bob --name bob --data south.csv --approve --join TICKET",
        "gossipctl wait --state finished",
        "gossipctl model export ward.safetensors",
    ],
}
PROGRAMS = ("gossipd", "gossipctl", "python", "make", "curl", "kill", "grep")
CHECKOUT = (
    "Makefile", "constraints.txt", "pyproject.toml", "benchmarks", "cli", "daemon", "examples",
    "gossipd", "gossipd_study", "learner", "overlay",
)  # fmt: skip
STAMPS = (".program", ".installed", ".trainers")  # of the Makefile: nothing is installed again
EXAMPLES = {
    "/data/scans": "scans", "/srv/xrays": "scans", "192.0.2.8:7400": "127.0.0.1:0",
    "init pictures --data photos": "init pictures --data photos --base none",  # no download
    "--listen 127.0.0.1:7450": "--listen 127.0.0.1:0",
    "invite --remote": "invite",  # all peers are on loopback
    '--train "python ': f'--train "{sys.executable} ',  # so that the script can be a fork
}  # fmt: skip
SHORTER = {
    "wait --round 200": "wait --round 20",
    "wait --round 100": "wait --round 20",
    "seeds = [1, 2, 3]": "seeds = [1, 2]",
    "rounds = 30,": "rounds = 3,",
    "steps=200": "steps=20",
    '"rounds": 60': '"rounds": 3',
    "parts = 16": "parts = 4",
    '"parts": 16': '"parts": 4',
    "[0.01, 0.1]": "[0.1]",
    "--peers 3 --compare": "--peers 2 --compare",
    "--peers 100": "--peers 20",
    "training.rounds = 20": "training.rounds = 5",
}
COMMAND_S, START_S, LOOK_S = 600.0, 30.0, 4.0

_FENCED = re.compile(r"^```\w*\n(.*?)^```", re.MULTILINE | re.DOTALL)
_OUTPUT = re.compile(r"^```text\n.*?^```", re.MULTILINE | re.DOTALL)
_INDENTED = re.compile(r"(?:^ {4}.*\n|^\n(?= {4}))+", re.MULTILINE)
_WORDS = re.compile(r"\b(TICKET|PEER|RUN|CODE)\b(?: \[.*\])?")
_IN_TEXT = re.compile(r"`((?:gossipd|gossipctl|python) [^`]+)`")


def text_of(document: str) -> str:
    """The text of all pages of one of `DOCUMENTS`."""
    return "\n".join(PAGES[name].read_text("utf-8") for name in DOCUMENTS[document])


def blocks(text: str) -> list[str]:
    """The blocks of code of a Markdown text, in order."""
    fenced = [(found.start(), found[1]) for found in _FENCED.finditer(text)]
    rest = _FENCED.sub(lambda found: re.sub(r"[^\n]", "-", found[0]), text)
    indented = [
        (found.start(), re.sub(r"^ {4}", "", found[0], flags=re.MULTILINE).strip("\n"))
        for found in _INDENTED.finditer(rest)
    ]
    return [block for _, block in sorted(fenced + indented)]


def steps(text: str) -> list[str]:
    """What a reader runs: shell commands and whole Python scripts. Blocks of `text` are output."""
    found = []
    for block in blocks(_OUTPUT.sub("", text)):
        if block.startswith(("from ", "import ")):
            found.append(block)
        elif "#SBATCH" not in block:  # that is for Slurm; test_preemption.py sends its signals
            lines = joined(block).splitlines()
            if block.startswith("$ "):  # its other lines are output
                lines = [line[2:] for line in lines if line.startswith("$ ")]
            found += [line for line in lines if line.split(" ")[0] in PROGRAMS]
    return found


def joined(commands: str) -> str:
    """Join the lines that end with a backslash to their next ones."""
    return commands.replace("\\\n", " ")


def follow(text: str, folder: Path, *, is_short: bool = False) -> dict[str, list[str]]:
    """Do all that a page shows. Returns each step's output, for each time that it occurs.

    `is_short` trains fewer rounds, so that the outputs differ from those on the page."""

    def sized(text: str) -> str:
        for example, shorter in SHORTER.items() if is_short else ():
            text = text.replace(example, shorter)
        return text

    text = sized(text)
    prose = " ".join(text.split())
    outputs: dict[str, list[str]] = {}
    with ExitStack() as stack:
        reader = Reader(folder, stack)
        write_files(folder, text)
        for link, earlier in BEFORE.items():
            for step in earlier if link in prose else ():
                reader.do(sized(step))
        for step in steps(text):
            if not step.startswith(NOT_HERE):
                outputs.setdefault(step, []).append(reader.do(step))
        reader.assert_sound()
    return outputs


def write_files(folder: Path, text: str) -> None:
    """Write what the page shows under the name of a file, and what its reader has."""
    if "gossipd init --data" not in text:  # which writes this file
        shutil.copy(ROOT / "examples" / "tour.toml", folder / "job.toml")
    for block in blocks(text):
        if named := re.match(r"# (\w+\.(?:toml|py))\n", block):
            (folder / named[1]).write_text(block, "utf-8")
    (folder / "ourmodels").mkdir()
    (folder / "ourmodels" / "resnet.py").write_text(BUILD)
    sample_data.write(folder)
    for label, number in itertools.product(("healthy", "pneumonia"), range(12)):
        image = folder / "scans" / label / f"{number}.png"
        image.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (8, 8), (20 * number, 0, 0)).save(image)
    for name in ("photos", "bobs-photos", "new-photos"):
        shutil.copytree(folder / "scans", folder / name)


def mentioned(text: str) -> list[str]:
    """Commands between backticks in a sentence."""
    return [" ".join(found[1].split()) for found in _IN_TEXT.finditer(text)]


class Reader:
    """Runs steps one by one in a folder that looks like a checkout with its environment."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder = folder
        self.home = folder / "tour" / "alice"
        self.daemons: dict[Path, subprocess.Popen[bytes]] = {}
        self._stack = stack
        (folder / ".venv").mkdir()
        for stamp in STAMPS:
            (folder / ".venv" / stamp).touch()
        for name in CHECKOUT:
            (folder / name).symlink_to(ROOT / name)
        for entry in Path(sys.prefix).iterdir():
            if entry.name not in STAMPS:
                (folder / ".venv" / entry.name).symlink_to(entry)

    def do(self, step: str) -> str:
        """Run a step, and return its output. A daemon stays."""
        for example, ours in EXAMPLES.items():
            step = step.replace(example, ours)
        if step.startswith("make demo") and forks.SETTINGS in os.environ:
            commands = self._run(["make", "--dry-run", "demo"])
            assert ".venv/bin/gossipd demo" in commands
            step = "gossipd demo --rounds 60"  # shorter, and as a fork
        step = _WORDS.sub(lambda word: self._look_up(word[1]), step)
        if step.startswith("gossipd relay"):
            return self._start_relay(step)
        if step.startswith("gossipd run") and self._directory_of(step) in self.daemons:
            return self._run(self._command(step))
        if step.startswith(("gossipd start", "gossipd run")):
            self._start(step)
            if step.startswith("gossipd run") and "--join" in step:  # now both can finish
                *_, (directory, process) = self.daemons.items()
                assert process.wait(COMMAND_S) == 0, self._said(directory)
                return self._said(directory)
            return ""
        if re.match(r"[^#]*--(follow|watch)\b", step):
            self._look(step)
            return ""
        if step.startswith(("from ", "import ")):
            (self.folder / "step.py").write_text(step)
            return self._run([sys.executable, "step.py"])
        if step == "gossipctl doctor":  # a peer that has just joined may have no link yet
            wait_until(self._has_all_links, START_S, "the links of the new peers")
        output = self._run(self._command(step))
        if killed := re.match(r"kill -9 \$\(cat (\S+)/lock\)", step):
            self.daemons.pop(self.folder / killed[1]).wait(START_S)
            wait_until(
                lambda: self.ask("events.list", prefix="member.dead")["events"], START_S, step
            )
        return output

    def _has_all_links(self) -> bool:
        status = self.ask("node.status")
        return bool(status["neighbours"]) and set(status["wanted"]) <= set(status["neighbours"])

    def ask(self, method: str, **params: object) -> Any:
        """The control API of the daemon at home."""
        return call(Target(self.home / "control.sock"), method, params)

    def _command(self, step: str) -> list[str]:
        """gossipd's own programs get their words from a shell, but do not run behind it, so that
        they can be forks. `test_start_page` types its commands into a shell."""
        if not step.startswith("gossip") or re.search("[|<>;&]", step.partition("#")[0]):
            return ["bash", "-c", step]
        program, *words = self._run(["bash", "-c", f"printf '%s\\n' {step}"]).splitlines()
        if step.startswith("gossipd lab ") and forks.SETTINGS in os.environ:
            # `gossipd lab` would become this program in a new interpreter.
            return [sys.executable, "-P", "-m", "learner.experiments", *words[1:]]
        return [sys.executable, "-P", "-m", f"cli.{program}", *words]

    def _run(self, command: list[str]) -> str:
        done = subprocess.run(
            command, cwd=self.folder, env=self._environment(self.home), timeout=COMMAND_S,
            stdin=subprocess.DEVNULL, capture_output=True, text=True,
        )  # fmt: skip
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        return done.stdout.strip()

    def _directory_of(self, step: str) -> Path:
        if named := re.search(r"--data-dir (\S+)", step):
            return self.folder / named[1]
        if step.startswith("gossipd run") and "--join" not in step and self.home in self.daemons:
            return self.home
        return self.folder / f"machine{len(self.daemons)}"

    def _start(self, step: str) -> None:
        directory = self._directory_of(step)
        process = self._open(step, directory)
        self._stack.callback(end_process, process)
        self.daemons[directory] = process
        wait_until(lambda: self._answers(directory), START_S, step)
        if "--join" not in step and ("--job" in step or self.home not in self.daemons):
            self.home = directory

    def _start_relay(self, step: str) -> str:
        directory = self.folder / "relay"
        self._stack.callback(end_process, self._open(step, directory))
        wait_until(lambda: "gossipd-relay-" in self._said(directory), START_S, step)
        return self._said(directory)

    def _look(self, step: str) -> None:
        """Until Ctrl-C."""
        process = self._open(step, self.home)
        try:
            process.wait(LOOK_S)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGINT)
        assert process.wait(START_S) == 130, self._said(self.home)

    def _open(self, step: str, directory: Path) -> subprocess.Popen[bytes]:
        with (self.folder / f"{directory.name}.log").open("ab") as log:
            return subprocess.Popen(
                self._command(step), cwd=self.folder, env=self._environment(directory),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip

    def _answers(self, directory: Path) -> bool:
        assert self.daemons[directory].poll() is None, self._said(directory)
        try:
            call(Target(directory / "control.sock"), "node.info", {})
        except ControlError:
            return False
        return True

    def _said(self, directory: Path) -> str:
        return (self.folder / f"{directory.name}.log").read_text()[-3000:]

    def _environment(self, directory: Path) -> dict[str, str]:
        programs = Path(sys.executable).parent
        return {
            **os.environ,
            "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": f"{self.folder}{os.pathsep}{ROOT}",
            "GOSSIPD_DATA_DIR": str(directory),
            "XDG_CONFIG_HOME": str(self.folder / "config"),
            "XDG_DATA_HOME": str(self.folder / "data"),
            "GOSSIPD_OVERLAY_MAP_PORT": "false",
            "BROWSER": "true",  # the program that opens none
        }

    def _look_up(self, word: str) -> str:
        """What a word in capitals stands for, here."""
        match word:
            case "TICKET":
                return self._run(["gossipctl", "invite"])
            case "CODE":
                return re.search(r"gossipd-relay-\S+", self._said(self.folder / "relay"))[0]
            case "PEER":
                others = [m["peer"] for m in self.ask("overlay.members")
                          if not m["self"] and m["state"] == "alive"]  # fmt: skip
                if not others:
                    self.do("gossipd start --no-learner --join TICKET")
                    return self._look_up(word)
                return others[0]
            case _:
                return self._earlier_run()

    def _earlier_run(self) -> str:
        """A run that is over, whose model is kept."""
        while not (over := [r["run"] for r in self.ask("model.list")["runs"] if not r["in_force"]]):
            self.ask("job.submit", toml="training.rounds = 2", fresh=True)
            wait_until(lambda: is_finished(self.ask("train.status")), START_S, "a short run")
        return str(over[0])

    def assert_sound(self) -> None:
        """No daemon that runs met a bug, or a mistake in its job."""
        for directory, process in self.daemons.items():
            said = self._said(directory)
            assert process.poll() in (None, 0), said
            assert not re.search(r'Traceback|"level": "ERROR"|train.failed', said), said
