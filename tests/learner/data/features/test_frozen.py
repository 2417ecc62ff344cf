"""The features of a frozen base are computed once, kept, mended and deleted."""

import contextlib
import os
import shutil
import sqlite3
import time

import numpy
import pytest
import torch
from PIL import Image, PngImagePlugin

from gossipd.bases import storage
from gossipd.inputs import columns as rules
from gossipd.system.private import is_private
from gossipd_study.drafts.check import check
from learner import lab
from learner.data import dataset
from learner.data.features import rows, store
from learner.data.features.setting import Setting
from learner.errors import LearnerError
from learner.job.bases import feature_folders
from learner.job.columns import OwnTable
from tests import tiny_bases
from tests.counted_bases import counted, job_on, of_picture, of_text, save_pictures

COLUMNS = {
    "age": {"typical": 50, "spread": 10},
    "note": {"kind": "text", "buckets": 64, "flag": True},
    "title": {"kind": "text", "buckets": 32},
    "ward": {"kind": "category", "values": ["a", "b"]},
    "ill": {"kind": "yes/no", "predict": True},
}


class Site:
    """A peer's data directory with a base, and 20 pictures."""

    def __init__(self, folder, encoder):
        self.root, self.encoder, self.bases_dir = folder, encoder, folder / "peer" / "bases"
        self.job = job_on(self.base())
        self.pictures = folder / "pictures"
        self.source = save_pictures(self.pictures, range(20))

    def base(self, name="base", **options):
        base = tiny_bases.files_only(self.root / name, **options)
        storage.take(self.bases_dir, base, [self.root / name])
        return base

    def load(self, source="", job=None, report=lambda *_: None):
        setting = Setting(str(self.bases_dir), report=report)
        given = job or self.job, source or self.source, "", None, None, setting
        return dataset.load_job_for_run(*given)[0]

    @property
    def file(self):
        (found,) = (self.root / "peer/features" / self.job.base.digest).glob("*.db")
        return found

    def sql(self, statement):
        with contextlib.closing(sqlite3.connect(self.file)) as db, db:
            return db.execute(statement).fetchall()

    @property
    def stored(self):
        return self.sql("SELECT count(*) FROM features")[0][0]


@pytest.fixture
def site(tmp_path):
    with counted() as encoder:
        yield Site(tmp_path, encoder)


def labelled(data):
    """The rows with their classes, in any order."""
    x = [
        part if isinstance(part, torch.Tensor) else part.read(torch.arange(part.shape[0]), 0)
        for part in (data.x_train, data.x_test)
    ]
    y = torch.cat([data.y_train, data.y_test])
    return sorted(zip(y.tolist(), torch.cat(x).tolist(), strict=True))


def expected(folder):
    found = []
    for file in folder.rglob("*.png"):
        with Image.open(file) as picture:
            found.append((int(file.parent.name == "light"), of_picture(picture).tolist()))
    return sorted(found)


def test_the_second_start_needs_no_base_and_gives_the_same(site):
    first, again = site.load(), site.load()
    assert (site.encoder.loads, site.encoder.since()) == (1, 20)
    assert labelled(first) == expected(site.pictures)
    assert torch.equal(first.x_test, again.x_test)
    assert (again.base, again.notes) == (site.job.base, ())


def test_new_and_changed_pictures_cost_only_themselves(site):
    site.load()
    site.encoder.since()
    save_pictures(site.pictures, range(20, 23))
    changed = site.pictures / "dark/0.png"
    before = changed.stat()
    Image.new("L", (8, 8), 7).save(changed)
    os.utime(changed, ns=(before.st_atime_ns, before.st_mtime_ns))  # as `cp -p` does
    (site.pictures / "dark/2.png").rename(site.pictures / "light/was dark.png")
    assert labelled(site.load()) == expected(site.pictures)
    assert site.encoder.since() == 4


def test_other_jobs_and_copies_share_features_but_other_bases_and_whites_do_not(site):
    site.load()
    site.encoder.since()
    copy = shutil.copytree(site.pictures, site.root / "copy")
    site.load(f"folder:{copy}", job_on(site.job.base, {"name": "mlp"}))
    assert site.encoder.since() == 0
    site.load(job=job_on(site.job.base, data={"image_white": 4095}))
    assert site.encoder.since() == 20
    site.load(job=job_on(site.base("other", seed=1)))
    assert site.encoder.since() == 20
    site.load()
    assert site.encoder.since() == 0


def test_an_interrupted_start_goes_on_and_says_how_far_it_is(site, monkeypatch):
    monkeypatch.setattr(store, "WRITE_EVERY_S", -1)

    def end(done, total, left_s):
        if done == 16:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        site.load(report=end)
    save_pictures(site.pictures, range(20, 28))
    told = []
    assert labelled(site.load(report=lambda *one: told.append(one))) == expected(site.pictures)
    assert site.encoder.since() == 28
    assert [one[:2] for one in told] == [(16, 28), (24, 28), (28, 28)]
    assert told[0][2] is None
    assert told[1][2] > told[2][2] == 0


def test_a_full_disk_is_told_and_loses_nothing_that_was_kept(site, monkeypatch):
    site.load()
    save_pictures(site.pictures, range(20, 24))
    connect = sqlite3.connect

    def without_room(*arguments, **options):
        db = connect(*arguments, **options)
        db.execute("PRAGMA max_page_count = 1")  # SQLite takes the present size
        db.execute(  # so that a few small features need more room
            "CREATE TEMP TRIGGER large BEFORE INSERT ON features"
            " BEGIN INSERT INTO sources VALUES (randomblob(50000), 0); END"
        )
        return db

    with monkeypatch.context() as patch:
        patch.setattr(sqlite3, "connect", without_room)
        data = site.load()
    assert ["disk is full" in note for note in data.notes] == [True]
    assert labelled(data) == expected(site.pictures)
    site.encoder.since()
    assert labelled(site.load()) == expected(site.pictures)
    assert site.encoder.since() == 4


@pytest.mark.parametrize("damage", ["value", "header", "page", "cut", "stamps"])
def test_damage_is_noticed_and_mended(site, damage):
    site.load()
    content = bytearray(site.file.read_bytes())
    if damage == "value":
        content[content.index(site.sql("SELECT value FROM features")[3][0]) + 5] ^= 1
    elif damage == "header":
        content[:16] = bytes(16)
    elif damage == "page":
        content[32768:] = bytes(len(content) - 32768)
    site.file.write_bytes(content[:50_000] if damage == "cut" else content)
    if damage == "stamps":
        site.sql("UPDATE uses SET key = 'wrong'")
    site.encoder.since()
    mended = site.load()
    assert labelled(mended) == expected(site.pictures)
    assert site.encoder.since() == {"value": 1, "stamps": 0}.get(damage, 20)
    assert ["damaged" in note for note in mended.notes] == [True] * (damage != "stamps")
    assert (site.load().notes, site.encoder.since()) == ((), 0)


def test_only_the_owner_can_read_features_and_those_of_removed_pictures_are_gone(site):
    site.load()
    assert all(is_private(path) for path in (site.file, site.file.parent))
    with Image.open(file := site.pictures / "dark/0.png") as picture:
        features = of_picture(picture).numpy().tobytes()
    assert features in site.file.read_bytes()
    file.unlink()
    site.load()
    assert features not in site.file.read_bytes()
    assert site.stored == 19


def test_what_nothing_has_used_for_long_is_deleted(site):
    site.load(save_pictures(site.root / "old", range(10, 30)))
    site.load(job=job_on(site.base("other", seed=1)))
    site.load()
    assert site.stored == 30
    long_ago = time.time() - feature_folders.UNUSED_S - 1
    site.sql(f"UPDATE sources SET read_at = {long_ago}")
    owners = site.file.parents[1] / "radiomics"
    owners.mkdir()
    for folder in site.file.parents[1].iterdir():
        os.utime(folder, (long_ago, long_ago))
    site.load()
    feature_folders.delete_unused(site.bases_dir)
    assert site.stored == 20
    assert {*site.file.parents[1].iterdir()} == {site.file.parent, owners}


@pytest.mark.posix("an open file has a name on Windows")
def test_many_features_stay_on_disk_and_are_the_same(site, monkeypatch):
    source = f"folder:{site.root / 'split'}"
    save_pictures(site.root / "split/train", range(10))
    save_pictures(site.root / "split/test", range(10, 14))
    in_memory = site.load(source)
    monkeypatch.setattr(rows, "IN_MEMORY_BYTES", 100)
    on_disk = site.load(source)
    assert not isinstance(on_disk.x_train, torch.Tensor)
    assert torch.equal(on_disk.x_test.read(torch.arange(4), 0), in_memory.x_test)
    assert labelled(on_disk) == expected(site.root / "split")
    assert on_disk.fingerprint == in_memory.fingerprint
    assert [*site.file.parent.iterdir()] == [site.file]


def test_copies_with_other_metadata_are_on_one_side_and_data_check_has_the_same_split(site):
    comment = PngImagePlugin.PngInfo()
    comment.add_text("comment", "a copy")
    for file in [*site.pictures.rglob("*.png")]:
        with Image.open(file) as picture:
            picture.save(file.with_stem(f"copy {file.stem}"), pnginfo=comment)
    fits, lines = check(site.source, site.job, OwnTable())
    assert (fits, site.encoder.loads) == (True, 0)
    data = site.load()
    assert len(data.x_test)
    assert torch.cdist(data.x_train, data.x_test).min() > 0.1
    assert f"{len(data.y_train)} samples for training, {len(data.y_test)} held out" in lines[0]
    assert "makes 16 features of each" in lines[1]


def test_all_damaged_pictures_are_named_and_the_others_are_kept(site):
    for name in ("dark/0.png", "light/19.png"):
        (site.pictures / name).write_bytes((site.pictures / name).read_bytes()[:60])
    with pytest.raises(LearnerError, match=r"0\.png.*19\.png"):
        site.load()
    assert site.stored == 18


def test_a_table_has_the_inputs_that_single_rows_get(site):
    table = [
        {"age": 40 + n, "note": ("", " dry cough", "fever", "NA")[n % 4], "ward": "ab"[n % 2]}
        | {"title": ("fever", f"visit {n}")[n % 3 > 0], "ill": n // 2 % 2}
        for n in range(12)
    ]
    lines = [table[0], *(row.values() for row in table)]
    (file := site.root / "ward.csv").write_text("\n".join(",".join(map(str, r)) for r in lines))
    job = job_on(site.base("texts", kind="texts"), {"name": "table"}, {"columns": COLUMNS})
    data = site.load(f"csv:{file}", job)
    assert site.encoder.since() == 2 + 8  # each different text once
    wide = rules.with_features(COLUMNS, rules.features_in(COLUMNS, data.input_shape[0]))
    singly = [rules.row_inputs(wide, row, lambda text: of_text(text).tolist()) for row in table]
    x = torch.cat([data.x_train, data.x_test])
    assert numpy.allclose(x[x[:, 0].argsort()], singly)
    assert rules.texts_in(COLUMNS, table[1]) == ["dry cough", "visit 1"]
    assert (site.load(f"csv:{file}", job).fingerprint, site.encoder.since()) == (
        data.fingerprint,
        0,
    )
    shown = "\n".join(check(f"csv:{file}", job, OwnTable())[1])
    assert f"with {x.shape[1]} inputs" in shown
    assert f"note, title: {job.base.name} makes 16" in shown


@pytest.mark.parametrize(
    "more",
    [
        {"robust": {"rule": "median", "liars": 1}, "gossip": {"topology": "complete"}},
        {"privacy": {"mechanism": "records", "epsilon": 8.0}},
    ],
)
def test_the_laboratory_trains_a_head_on_the_features_of_this_user(site, monkeypatch, more):
    if "privacy" in more:
        pytest.importorskip("opacus")
    monkeypatch.setenv("XDG_CACHE_HOME", str(site.root / "cache"))
    monkeypatch.setenv(storage.FOLDERS_VARIABLE, str(site.bases_dir))
    data = {"source": save_pictures(site.pictures, range(200))}
    tables = {"partition": {"kind": "iid", "parts": 4}, "training": {"rounds": 5}, **more}
    outcomes = [lab.run(job_on(site.job.base, data=data, **tables)) for _ in range(2)]
    assert outcomes[0].metrics == outcomes[1].metrics
    assert outcomes[0].metrics["auroc"] > 0.95
    assert site.encoder.since() == 200


@pytest.mark.parametrize("source", ["npz:pictures.npz", "digits", "csv:ward.csv"])
def test_pictures_that_are_no_files_are_refused(site, source):
    for read in (site.load, lambda given: check(given, site.job, OwnTable())):
        with pytest.raises(LearnerError, match="--data FOLDER"):
            read(source)
