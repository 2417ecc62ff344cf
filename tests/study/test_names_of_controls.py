"""A remedy that sends its reader to a control of the page uses the name that the page shows."""

import ast
import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGES = ("daemon", "gossipd", "gossipd_study", "learner")
QUOTED_NAME = re.compile(r"“([A-Z][^“”]*)”")


def names_in_texts_for_the_page():
    for package in PACKAGES:
        for file in (ROOT / package).rglob("*.py"):
            source = file.read_text("utf-8")
            if "page=" not in source or "“" not in source:
                continue
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.keyword) and node.arg == "page":
                    yield from QUOTED_NAME.findall(ast.unparse(node.value))


def test_each_control_that_a_remedy_names_is_on_the_page():
    files = (ROOT / "gossipd_study" / "page" / "files").iterdir()
    page = "".join(file.read_text("utf-8") for file in files)
    names = set(names_in_texts_for_the_page())
    assert "Small numbers" in names
    assert {name for name in names if not re.search(f'[">]{re.escape(name)}["<]', page)} == set()
