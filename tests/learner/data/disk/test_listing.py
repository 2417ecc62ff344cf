"""Every file under a folder of pictures is used or counted."""

import os
import sys

import pytest
from PIL import Image

from gossipd_study.drafts.check import check
from gossipd_study.questions import CheckData
from learner.data.disk import folders, left_out
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.programs import ask
from learner.sandbox import confinement


def put(folder, *names):
    for number, name in enumerate(names):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        if name.endswith(".png"):
            Image.new("L", (8, 8), number).save(folder / name, "PNG")
        else:
            (folder / name).write_bytes(b"something")


@pytest.fixture
def scans(tmp_path):
    put(tmp_path, "scans/a/0.png", "scans/b/0.png", "archive/1.png", "archive/deep/2.png")
    return tmp_path / "scans"


def found(folder, preparation=3):
    """The files that are used, and the notes."""
    contents = folders.contents(folder, preparation)
    used = [file.relative_to(folder).as_posix() for _, _, files in contents for file in files]
    return used, list(map(str, contents.left_out.notes()))


@pytest.mark.posix("symbolic links")
def test_linked_folders_are_used_from_version_3_on_and_counted_before(scans):
    (scans / "a" / "2024").symlink_to("../../archive")
    assert found(scans) == (["a/0.png", "a/2024/1.png", "a/2024/deep/2.png", "b/0.png"], [])
    note = "2 files are not used: a linked folder is read only with data.preparation = 3; submit"
    for preparation in (1, 2):
        used, notes = found(scans, preparation)
        assert used == ["a/0.png", "b/0.png"]
        assert [one[: len(note)] for one in notes] == [note]


@pytest.mark.parametrize(
    ("target", "reason"),
    [
        (".", left_out.LOOP),
        ("..", left_out.LOOP),
        ("../..", left_out.LOOP),
        ("../b", left_out.OTHER_CLASS),
        ("../b/0.png", left_out.OTHER_CLASS),
        ("0.png", left_out.TWICE),
        ("gone", left_out.BROKEN),
        ("-link.png", left_out.BROKEN),
    ],
)
@pytest.mark.posix("symbolic links")
def test_links_that_add_nothing_are_counted(scans, target, reason):
    (scans / "a" / "-link.png").symlink_to(target)
    assert found(scans) == (["a/0.png", "b/0.png"], [f"1 link is not used: {reason}"])


@pytest.mark.posix("symbolic links")
def test_a_picture_behind_two_links_is_used_once(scans):
    (scans / "a" / "first").symlink_to("../../archive/deep")
    (scans / "a" / "second").symlink_to("../../archive")
    used, notes = found(scans)
    assert used == ["a/0.png", "a/first/2.png", "a/second/1.png", "b/0.png"]
    assert notes == [f"1 link is not used: {left_out.TWICE}"]


@pytest.mark.posix("symbolic links")
def test_a_split_made_of_links_leaves_nothing_out(tmp_path):
    put(tmp_path, "all/0.png", "all/1.png")
    for number, part in enumerate(("train", "test")):
        (tmp_path / part / "a").mkdir(parents=True)
        (tmp_path / part / "a" / "x.png").symlink_to(f"../../all/{number}.png")
    assert found(tmp_path) == (["train/a/x.png", "test/a/x.png"], [])


@pytest.mark.parametrize("preparation", [2, 3])
@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("stray.png", "beside the class folders"),
        ("labels.csv", "texts and tables"),
        ("a/IMG_1.CR2", "raw camera files"),
        ("a/clip.MOV", "videos"),
        ("a/letter.pdf", "PDF"),
        ("a/brain.nii.gz", "volumes"),
        ("a/more.zip", "unpack"),
        ("a/P017", "not known as a picture"),
        ("a/._0.png", "operating system"),
        ("@eaDir/0.png", "operating system"),
    ],
)
def test_other_files_are_counted_with_their_reason(scans, name, reason, preparation):
    put(scans, name)
    used, (note,) = found(scans, preparation)
    assert used == ["a/0.png", "b/0.png"]
    assert note.startswith("1 file is not used: ")
    assert reason in note
    assert (
        f"    files not used: 1: {note.partition(': ')[2]} ({name})"
        in check(f"folder:{scans}", None, OwnTable())[1]
    )


def test_pictures_have_the_same_order_on_all_systems(scans):
    for name in ("c.png", "D.png"):
        (scans / "a" / name).write_bytes((scans / "a" / "0.png").read_bytes())
    assert found(scans)[0] == ["a/0.png", "a/D.png", "a/c.png", "b/0.png"]


def test_a_third_part_is_counted(tmp_path):
    put(tmp_path, "train/a/0.png", "test/a/0.png", "val/a/0.png", "val/a/1.png")
    assert found(tmp_path)[1] == [f"2 files are not used: {left_out.BESIDE_SPLIT_FOLDERS}"]


def test_copies_in_hidden_folders_count_only_before_version_3(scans):
    put(scans, "a/.ipynb_checkpoints/0.png")
    assert [len(found(scans, version)[0]) for version in (2, 3)] == [3, 2]


@pytest.mark.posix("named pipes in folders")
def test_a_pipe_is_not_opened(scans):
    os.mkfifo(scans / "a" / "1.png")
    assert found(scans)[1] == [f"1 file is not used: {left_out.NO_FILE}"]


def test_a_stack_is_left_out_or_named(scans):
    page = Image.new("L", (8, 8))
    page.save(scans / "a" / "stack.tif", save_all=True, append_images=[page])
    for preparation, count, fate in ((2, 3, "read only in part"), (3, 2, "not used")):
        used, (note,) = found(scans, preparation)
        assert len(used) == count
        assert note.startswith(f"1 file is {fate}: several pages")


def test_a_missing_extra_is_named_also_if_a_class_has_nothing_else(scans, monkeypatch):
    monkeypatch.setitem(sys.modules, "pydicom", None)
    monkeypatch.setitem(sys.modules, "pillow_heif", None)
    (scans / "c").mkdir()
    (scans / "c" / "IM0001").write_bytes(bytes(128) + b"DICM")
    (scans / "c" / "photo.HEIC").write_bytes(b"\0\0\0\x18ftypheic")
    with pytest.raises(
        LearnerError, match=r"no images of this .*; pip install pydicom.*; pip install pillow-heif"
    ):
        folders.read(scans, (), folders.Look(8, preparation=3))
    assert [note.split()[5] for note in found(scans, 2)[1]] == ["DICOM", "HEIC"]


@pytest.mark.skipif(confinement.FILES in confinement.not_prevented(), reason="needs Landlock")
def test_links_out_of_the_confinement_are_counted(scans, tmp_path):
    (scans / "a" / "2024").symlink_to("../../archive/deep")
    (scans / "a" / "1.png").symlink_to("../../archive/1.png")
    (tmp_path / "home").mkdir()

    def checked(*secrets):
        reach = confinement.Reach((str(scans),), (str(tmp_path / "home"),), secrets)
        return "\n".join(ask(CheckData(f"folder:{scans}"), reach=reach).lines)

    said = checked(str(tmp_path / "archive"))
    assert f"folders (1): {left_out.FORBIDDEN}" in said
    assert f"not used: 1: {left_out.FORBIDDEN}" in said
    assert "classes: a 3, b 1" in checked()
