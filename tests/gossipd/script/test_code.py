"""Which files are a script's code, and when its digest changes."""

import pytest

from gossipd.script.runs.code import read_code

FILES = {
    "train.py": "import os, data.load\nfrom net import Net\ndef f():\n    import late, gossipd\n",
    "net.py": "import train\nfrom blocks import a",
    "late.py": "def broken(:\n import unused",
    "data/load.py": "from . import paths\nfrom .sub.deep import x",
    "data/paths.py": "PATH = '\\d'",
    "data/sub/__init__.py": "",
    "data/sub/deep.py": "from ..other import y",
    "data/other.py": "",
    "blocks/__init__.py": "",
}
UNUSED = {"unused.py": "", "blocks/b.py": "", "blocks.py": "", "gossipd.py": "", "paths.py": ""}


def written(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(text.encode())
    return folder


def test_the_code_is_the_script_and_what_it_imports_from_its_folder(tmp_path):
    code = read_code(written(tmp_path, FILES | UNUSED) / "train.py")
    assert (code.main, set(code.files)) == ("train.py", set(FILES))


def test_a_module_of_a_package_imports_from_the_folder_above(tmp_path):
    code = read_code(written(tmp_path, FILES) / "data" / "sub" / "deep.py", depth=2)
    assert set(code.files) == {"data/sub/deep.py", "data/other.py"}


@pytest.mark.parametrize(
    ("files", "is_same"),
    [
        ({"mine.py": "import a\n", "a.py": "x = 1\n"}, True),
        ({"train.py": "import a\r\n", "a.py": "x = 1\r\n", "b.py": ""}, True),
        ({"train.py": "\ufeffimport a\n", "a.py": "x = 1\n"}, True),
        ({"train.py": "import a\n", "a.py": "x = 2\n"}, False),
        ({"train.py": "import a\n", "a/__init__.py": "x = 1\n"}, False),
        ({"train.py": "import a\n"}, False),
    ],
)
def test_the_digest_changes_with_what_python_would_run(tmp_path, files, is_same):
    first = written(tmp_path / "one", {"train.py": "import a\n", "a.py": "x = 1\n"}) / "train.py"
    other = written(tmp_path / "other", files) / next(iter(files))
    assert (read_code(first).digest == read_code(other).digest) is is_same
