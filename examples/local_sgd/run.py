"""Start three daemons on this machine, and run train.py beside each."""

import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import gossipd

NAMES = ["north", "south", "west"]
TRAIN = Path(__file__).with_name("train.py")

with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
    daemons: list[gossipd.Daemon] = []
    for name in NAMES:
        ticket = daemons[0].call("network.invite")["ticket"] if daemons else None
        daemon = gossipd.start(f"{folder}/{name}", name=name, join=ticket, learner=False)
        daemons.append(stack.enter_context(daemon))
    scripts = [
        subprocess.Popen([sys.executable, TRAIN, f"{folder}/{name}", str(number), str(len(NAMES))])
        for number, name in enumerate(NAMES)
    ]
    exit_codes = [script.wait() for script in scripts]
sys.exit(any(exit_codes))
