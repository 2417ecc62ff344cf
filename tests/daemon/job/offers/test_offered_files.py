"""Which files may be offered, and how their readers see them."""

import pytest

from daemon.advice.offered_script import text_to_read
from daemon.job.offers.files import MAX_FILES, BadOffer, checked_offer, offer_of
from gossipd.script.runs.code import read_code
from learner.job.brought_code import MAX_CODE


def table(**files):
    return {"main": "train.py", "files": {"train.py": "", **files}}


def own_offer(folder, text, allowed=()):
    (folder / "train.py").write_bytes(text.encode())
    return offer_of(read_code(folder / "train.py"), allowed_names=allowed)


@pytest.mark.parametrize(
    "name",
    ["../x.py", "/x.py", "a/../x.py", "a\\x.py", "x.pth", "x.so", "x.py\n", "Train.py", "nul.py"],
)
def test_a_name_can_mean_only_one_python_file_in_the_folder(name):
    with pytest.raises(BadOffer, match="rename"):
        checked_offer(table(**{name: ""}))


@pytest.mark.parametrize(
    "text",
    [
        "# coding: utf-7\n#+AAo-run()",
        "x = 1 # \u202e",
        "# harmless\rrun()",
        "\x1b[2K",
        "#\x0crun()",
        "uploads\ufe0f = False",
        "uploads\u3164 = False",
        "run('a\U000e0101\U000e0102')",
    ],
)
def test_a_text_is_what_its_reader_sees(text):
    with pytest.raises(BadOffer, match="could misread"):
        checked_offer(table(**{"helper.py": text}))


@pytest.mark.parametrize(
    "offer",
    [
        table(**{"big.py": "#" * (MAX_CODE + 1)}),
        table(**{f"m{number}.py": "" for number in range(MAX_FILES)}),
        {"main": "other.py", "files": {"train.py": ""}},
        table() | {"command": "sh"},
        ["train.py"],
    ],
)
def test_large_and_malformed_offers_are_refused(offer):
    with pytest.raises(BadOffer):
        checked_offer(offer)


@pytest.mark.parametrize(
    "line",
    [
        'api_key = "Zq81mXw0pLr27Tnb"',
        'os.environ["WANDB_API_KEY"] = "Zq81mXw0pLr27Tnb"',
        'parser.add_argument("--password", default="Zq81mXw0pLr27Tnb")',
        'connect("postgres://me:Zq81mXw0pLr27Tnb@db/records")',
    ],
)
def test_a_credential_stays_at_the_leader_and_is_not_quoted(tmp_path, line):
    with pytest.raises(BadOffer, match=r"line 2.*credential") as refusal:
        own_offer(tmp_path, f"import os\n{line}\n")
    assert "Zq81" not in str(refusal.value)


def test_the_leader_can_allow_a_name(tmp_path):
    text = 'api_key = "Zq81mXw0pLr27Tnb"\n'
    assert own_offer(tmp_path, text, allowed=["api_key"]).files == {"train.py": text}


def test_an_offer_from_windows_is_the_same_and_names_its_packages(tmp_path):
    (tmp_path / "helper.py").write_text("import json, torch.nn\n")
    offer = own_offer(tmp_path, "\ufeffimport gossipd, helper\r\nfrom timm import models\r\n")
    assert offer.files["train.py"] == "import gossipd, helper\nfrom timm import models\n"
    assert offer.packages() == ["timm", "torch"]


def test_the_changes_show_another_main_file_and_new_and_removed_files():
    before = table(**{"old.py": "", "same.py": "unchanged()"})
    after = table(**{"new.py": "run()", "same.py": "unchanged()"}) | {"main": "new.py"}
    assert [line for line in text_to_read(after, before)[1:] if line] == [
        "new.py now runs in place of train.py.",
        "new.py, 1 line:",
        "+ run()",
        "old.py is removed.",
    ]


def test_a_changed_line_that_looks_like_the_heading_of_a_diff_is_shown():
    lines = text_to_read(table(**{"train.py": "++ run()"}), table(**{"train.py": "-- x"}))
    assert {"- -- x", "+ ++ run()"} <= set(lines)


def test_an_emoji_is_no_invisible_character():
    assert checked_offer(table(**{"helper.py": "print('\u26a0\ufe0f')"}))


def test_the_reader_learns_of_lines_that_have_left_the_terminal():
    lines = text_to_read(table(**{"train.py": "run()" + "\n" * 5000 + "pass"}), None)
    assert lines[-2] == "These were 5,004 lines. Read them all: gossipctl job code"
