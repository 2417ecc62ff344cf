"""Print the core packages of pyproject.toml at their lower bounds, as requirements for pip.

PyTorch and torchvision are left out, because another release of them is a download of gigabytes.
"""

import re
import tomllib
from pathlib import Path

project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text("utf-8"))
for requirement in project["project"]["dependencies"]:
    bound = re.fullmatch(r"(?P<name>[\w-]+)>=(?P<version>[\d.]+)[^;]*(?P<marker>.*)", requirement)
    if bound is None:
        raise SystemExit(f"pyproject.toml: {requirement} has no lower bound")
    if bound["name"] not in ("torch", "torchvision"):
        print(f"{bound['name']}=={bound['version']}{bound['marker']}")
