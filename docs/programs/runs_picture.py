"""Make the manual's picture of the page that compares a script's runs.

    python -m docs.programs.runs_picture

Three daemons train a script with five configs, and one owner's script fails in one of them. It
needs Chromium and Playwright. The picture has the font Inter if that is installed.
"""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack, chdir
from pathlib import Path
from tempfile import TemporaryDirectory

from cli.local.daemons import LocalPeer, interrupt_on_sigterm, local_peer, wait_until
from docs.programs.tutorial import DOCS, save
from gossipd.launch import module_command
from gossipd.system import shell
from tests.system import curves_script
from tests.system.browser import browser

PICTURE = DOCS / "images" / "script-runs.png"
FOUNDER = "north"
PARTNERS = ("south", "west")
CONFIGS = [(0.003, 0.0), (0.01, 0.1), (0.01, 0.0), (0.1, 0.0), (0.03, 0.01)]  # lr and decay
FAILING = (0.1, 0.0)
LIMIT_S = 120.0
JOB = """
name = "readmission"
model.name = "script"
training = {rounds = 40, local_steps = 10, evaluate_every = 1}
"""


def train_runs(stack: ExitStack) -> LocalPeer:
    """Train all configs in the current folder, and return the founder."""
    Path("job.toml").write_text(JOB, "utf-8")
    founder = stack.enter_context(local_peer(FOUNDER, Path(FOUNDER).absolute()))
    partners = []
    for name in PARTNERS:
        command = shell.join([sys.executable, curves_script.__file__, name])
        flags = ["--join", founder.ticket, "--train", command]
        partners.append(stack.enter_context(local_peer(name, Path(name).absolute(), flags)))
    wait_until(
        lambda: len(founder.call("node.status")["neighbours"]) == len(PARTNERS), LIMIT_S, "links"
    )
    for lr, decay in CONFIGS:
        if (lr, decay) == FAILING:
            Path(f"fail-{PARTNERS[-1]}").touch()
        values = [f"--set=lr={lr}", f"--set=decay={decay}"]
        flags = [f"--data-dir={FOUNDER}", "--job=job.toml", *values]
        script = [curves_script.__file__, FOUNDER]
        run = [*module_command("cli.gossipd"), "run", *flags, *script]
        subprocess.run(run, check=True, timeout=LIMIT_S)
        Path(f"failed-{PARTNERS[-1]}").unlink(missing_ok=True)
    return founder


def main() -> None:
    """Write the picture."""
    interrupt_on_sigterm()
    with TemporaryDirectory() as folder, chdir(folder), ExitStack() as stack:
        founder = train_runs(stack)
        window = stack.enter_context(browser()).open(founder.call("dashboard.open")["url"])
        window.page.select_option("#metric", "loss")
        window.wait("window.Bokeh?.documents?.[0]?.is_idle")
        save(window.page, PICTURE, ".run-cards .card >> nth=1")


if __name__ == "__main__":
    main()
