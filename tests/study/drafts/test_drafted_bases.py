"""`gossipd init` drafts a base for pictures and free text, and a small network without one."""

import random
import subprocess
import sys
from dataclasses import replace

import numpy
import pytest
from PIL import Image

from cli import gossipd as cli
from gossipd.bases import hub as hub_client
from gossipd.bases import libraries, pinning
from gossipd.inputs.networks import count_weights
from gossipd_study.drafts import bases
from gossipd_study.drafts.check import check
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.drafts.exchange import masked_exchange
from gossipd_study.drafts.languages import is_english, is_prose
from gossipd_study.drafts.options import DEFAULT_BASE
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.job.settings import Partition
from learner.lab import run
from tests.tiny_bases import files_only

ENGLISH, GERMAN = "the printer in room {} is on fire", "der Drucker in Raum {} ist kaputt"
CODES = "I21.{0} E11.9 J{0}.1 AB-{0}"


@pytest.fixture
def asked(monkeypatch, tmp_path):
    """The names that are pinned, by a hub that has every model."""
    names = []

    def pin(name, say):
        names.append(name)
        kind = "texts" if "MiniLM" in name else "pictures"
        return replace(files_only(tmp_path / "base", kind=kind), name=name, revision="a" * 40)

    monkeypatch.setattr(pinning, "pin", pin)
    monkeypatch.setattr(libraries, "is_installed", lambda _: True)
    return names


def tickets(folder, text=ENGLISH, *, teams=range(2), rows=60, with_age=False):
    lines = ["text,team" + ",age" * with_age]
    for row in range(rows):
        team = teams[row % len(teams)]
        lines.append(f"{text.format(row)},team {team}" + f",{row % 17}" * with_age)
    (folder / "tickets.csv").write_text("\n".join(lines) + "\n")
    return f"csv:{folder / 'tickets.csv'}"


def stripes(folder, count=3, classes=("across", "down")):
    """Bright, noisy pictures that differ only in the direction of a faint stripe."""
    draw = numpy.random.default_rng(1)
    for name in classes:
        (folder / "scans" / name).mkdir(parents=True)
        for number in range(count):
            pixels = draw.integers(200, 230, (16, 16), numpy.uint8)
            pixels[draw.integers(2, 14)] -= 40
            picture = Image.fromarray(pixels if name == "across" else pixels.T)
            picture.save(folder / "scans" / name / f"{number}.png")
    return f"folder:{folder / 'scans'}"


def drafted(source, base=DEFAULT_BASE, **wishes):
    said = []
    predict = ["team"] * source.startswith("csv")
    text = draft_job(source, predict, "", OwnTable(), 2, base=base, say=said.append, **wishes)
    return job_from_toml(text, source="job.toml"), "\n".join(said)


def test_pictures_get_a_pinned_base_and_a_linear_head(tmp_path, asked):
    job, said = drafted(stripes(tmp_path))
    assert (job.base.name, job.model.trained, job.model.name) == (*asked, "head", "linear")
    assert asked == [bases.FOR_PICTURES.name]  # so reading the job has not pinned it again
    assert str(job.base) in said


@pytest.mark.parametrize(
    ("text", "names"), [(ENGLISH, [bases.ENGLISH]), (GERMAN, [bases.MULTILINGUAL]), (CODES, [])]
)
def test_the_base_suits_the_language_and_codes_get_none(tmp_path, asked, text, names):
    job, _ = drafted(tickets(tmp_path, text))
    assert asked == names == [job.model.base] * len(names)
    assert job.data.columns["text"]["kind"] == "text"


@pytest.mark.parametrize(("with_age", "head"), [(False, "linear"), (True, "table")])
def test_numbers_beside_a_text_keep_their_network(tmp_path, asked, with_age, head):
    job, _ = drafted(tickets(tmp_path, with_age=with_age))
    assert (job.model.base, job.model.name) == (bases.ENGLISH, head)


def test_the_owner_overrides_the_base(tmp_path, asked):
    source = stripes(tmp_path)
    assert drafted(source, "none")[0].model.name == "convnet"
    assert drafted(source, bases.FAST)[0].base.name == bases.FAST
    assert asked == [bases.FAST]
    with pytest.raises(LearnerError, match="reads texts, but the data have pictures"):
        drafted(source, bases.ENGLISH)
    with pytest.raises(LearnerError, match="no column has free text"):
        drafted(tickets(tmp_path, "room{}", with_age=True), bases.ENGLISH)


def test_without_the_extra_the_hub_is_not_asked(tmp_path, asked, monkeypatch):
    monkeypatch.setattr(libraries, "is_installed", lambda _: False)
    job, said = drafted(tickets(tmp_path))
    assert (asked, job.base) == ([], None)
    assert libraries.how_to_install() in said
    assert "hashed words" in said


def test_without_a_hub_only_a_named_base_is_an_error(tmp_path, monkeypatch):
    def listing(_name, say):
        raise hub_client.Unreachable("no answer")

    monkeypatch.setattr(hub_client, "listing", listing)
    monkeypatch.setattr(libraries, "is_installed", lambda _: True)
    job, said = drafted(source := stripes(tmp_path))
    assert (job.base, job.model.name) == (None, "convnet")
    assert f"hf download {bases.FOR_PICTURES.name}" in said
    with pytest.raises(LearnerError, match="no answer"):
        drafted(source, bases.FAST)


@pytest.mark.parametrize(
    ("texts", "prose", "english"),
    [
        (["chest pain radiating left arm", "Na 131, LA dilated; no change to the ECG"], True, True),
        (["Schmerzen in der Brust seit gestern"], True, False),
        (["dolor en el pecho desde ayer"], True, False),
        (["боль в груди со вчерашнего дня"], True, False),
        (["昨天开始胸痛"], True, False),
        (["सीने में दर्द है"], True, False),
        (["I21.0 E11.9 I10", "XK 12 BT-7 QZ"], False, True),
    ],
)
def test_what_kind_of_text_it_is(texts, prose, english):
    assert (is_prose(texts), is_english(texts)) == (prose, english)


def test_many_topics_are_classes_also_rare_ones_and_those_of_others(tmp_path):
    founder = tickets(tmp_path, teams=range(73), rows=230)
    alone, _ = drafted(founder, "none")
    job, _ = drafted(founder, "none", classes=[f"TEAM {team}" for team in range(60, 77)])
    assert len(job.data.columns["team"]["values"]) == 77
    other = tickets(tmp_path, teams=range(50, 77))
    assert check(other, job, OwnTable())[0]
    fits, lines = check(other, alone, OwnTable())
    assert not fits
    assert "ask the job's author to add them" in " ".join(lines)


def test_texts_that_hardly_repeat_are_no_classes_unless_the_owner_says_so(tmp_path):
    with pytest.raises(LearnerError, match="too many for classes; if they are, add --kind"):
        drafted(tickets(tmp_path, teams=range(50)), "none")


def test_a_founder_with_one_class_of_pictures_names_the_others(tmp_path):
    source = stripes(tmp_path, classes=["down"])
    with pytest.raises(LearnerError, match="--classes"):
        drafted(source, "none")
    with pytest.raises(LearnerError, match="cannot be the name"):
        drafted(source, "none", classes=["../up"])
    assert drafted(source, "none", classes=["down", "across"])[0].data.classes == ("across", "down")


def test_files_that_are_not_used_are_told_to_the_owner_alone(tmp_path):
    source, said = stripes(tmp_path), []
    (tmp_path / "scans/down/miller.pdf").write_text("")
    assert "miller" not in draft_job(source, (), "", OwnTable(), 2, say=said.append)
    assert "miller.pdf" in " ".join(said)


def test_init_passes_on_classes_from_a_file_and_a_base_s_whole_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "names.txt").write_text("\ufeffred, dark\r\n\r\nblue\r\n")
    (tmp_path / "weights").mkdir()
    seen = {}

    monkeypatch.setattr(
        "gossipd_study.commands.init.look", lambda question: seen.update(vars(question))
    )
    flags = ["--classes", "names.txt", "--classes", "a, b", "--base", "weights"]
    assert cli.main(["init", "--data", ".", *flags]) == 1
    assert seen["classes"] == ["red, dark", "blue", "a", "b"]
    assert seen["base"] == str(tmp_path / "weights")


def test_the_small_network_learns_and_is_small(tmp_path):
    job, _ = drafted(source := stripes(tmp_path, 60), "none")
    job = replace(
        job,
        data=replace(job.data, source=source),
        partition=Partition(parts=2),
        training=replace(job.training, rounds=20, passes=0, evaluate_every=100),
    )
    assert run(job).accuracy > 0.9
    assert 4 * count_weights(job.model.name, (3, 64, 64), 6, {}) < 300_000


def test_a_real_base_understands_words_that_training_has_not_seen(tmp_path, hub):
    said = {
        "animals": ("dog cat horse sheep cow goat pig rabbit mouse fox", "wolf donkey squirrel"),
        "fruit": (
            "apple pear plum cherry banana lemon grape melon fig mango",
            "peach apricot lime",
        ),
    }
    forms = ["I saw the {} today", "this is my {} here", "we have a {} at home", "is that a {}?"]
    lines = [
        f"{form.format(word)},{team}"
        for team, (known, _) in said.items()
        for word in known.split()
        for form in forms
    ]
    random.Random(1).shuffle(lines)
    (tmp_path / "said.csv").write_text("\n".join(["text,team", *lines, ""]))
    init = ["init", tmp_path, "--data", tmp_path / "said.csv", "--predict", "team"]
    done = subprocess.run(
        [sys.executable, "-m", "cli.gossipd", *init], capture_output=True, text=True, timeout=600
    )
    assert done.returncode == 0, done.stderr
    if "drafted without a base" in done.stderr:
        pytest.skip(done.stderr)
    assert f"{bases.ENGLISH} (91 MB, licence apache-2.0)" in done.stderr

    import gossipd
    from benchmarks.real_tables.joint import trained
    from learner.data.dataset import load_job
    from learner.model import checkpoint
    from learner.session.files import meaning_of

    job = job_from_toml((tmp_path / "job.toml").read_text(), source="job.toml")
    site = load_job(job, f"csv:{tmp_path / 'said.csv'}", "")
    checkpoint.export(tmp_path / "model", trained(job, [site]), meaning_of(job, site))
    model = gossipd.load(tmp_path / "model")
    for team, (_, new) in said.items():
        for word in new.split():
            assert model.predict({"text": f"look at this {word}"})[team] > 0.5, word


@pytest.mark.parametrize(
    ("data", "base"),
    [(stripes, DEFAULT_BASE), (stripes, "none"), (tickets, DEFAULT_BASE), (tickets, "none")],
)
def test_a_draft_with_secure_aggregation_needs_all_its_owners(tmp_path, asked, data, base):
    source = data(tmp_path)
    predict = ["team"] * source.startswith("csv")
    text = draft_job(
        source, predict, "", OwnTable(), 8, base=base, secure_aggregation=True, rows=900
    )
    job = job_from_toml(text, source="job.toml")
    assert (job.privacy.secure_aggregation, job.training.min_peers) == (True, 8)


def test_a_large_model_with_secure_aggregation_is_drafted_with_16_bits():
    text = f"[privacy]\nsecure_aggregation = true\n{masked_exchange(10**6).section}"
    assert job_from_toml(text, source="job.toml").gossip.wire == "bf16"
