"""Builds a copy of examples/node against a running daemon."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

needs_node = pytest.mark.skipif(not shutil.which("npm"), reason="needs Node.js and npm")


def build(folder, data_dir):
    """Copy the example into `folder`, make its types, and compile all *.ts there into build/."""
    ignored = shutil.ignore_patterns("node_modules", "build")
    shutil.copytree(ROOT / "examples" / "node", folder, ignore=ignored, dirs_exist_ok=True)
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "GOSSIPD_DATA_DIR": str(data_dir),
        "npm_config_update_notifier": "false",
    }
    for command in (
        "npm ci --ignore-scripts --no-audit --no-fund --prefer-offline",
        "npm run build",
    ):
        done = subprocess.run(
            command.split(),
            cwd=folder,
            env=environment,
            capture_output=True,
            text=True,
            timeout=300,
        )
        assert done.returncode == 0, done.stdout + done.stderr
