"""Arrays, pictures and tables as people store them, each with the `[data]` of a job for it."""

import unicodedata

import numpy
from PIL import Image

COUNT = 48
Y = numpy.arange(COUNT) % 3

FACTORIES = """
import numpy, torch

def images(shape, dtype):
    return numpy.random.default_rng(0).integers(0, 256, (48, *shape)).astype(dtype)

def arrays(shape, dtype):
    return images(shape, dtype), numpy.arange(48) % 3

def dataset(shape, dtype, workers=0):
    made = torch.utils.data.TensorDataset(*map(torch.from_numpy, arrays(shape, dtype)))
    made.workers = workers
    return made
"""


def write(folder):
    """Write all files. Returns the cases by name: `data`, and whether they stay `on_disk`."""
    (folder / "factories.py").write_text(FACTORIES)
    found = {}
    for kind, cases in (
        ("arrays", _arrays),
        ("code", _factories),
        ("pictures", _pictures),
        ("tables", _tables),
    ):
        found |= {f"{kind}: {name}": {"data": data} for name, data in cases(folder)}
    for name in ("arrays: int64", "arrays: uint8, channels last", "pictures: 16 bits"):
        found[f"{name}, on disk"] = found[name] | {"on_disk": True}
    return found


def _random():
    return numpy.random.default_rng(0)


def _arrays(folder):
    grey, colour = (_random().integers(0, 256, (COUNT, 8, 8, *more)) for more in ((), (3,)))
    first, rows = colour.transpose(0, 3, 1, 2), _random().normal(size=(COUNT, 5))
    types = ("uint8", "int16", "uint32", "uint16", "int64", "float16", "float32", ">f8")
    arrays = {name: {"x": grey.astype(name)} for name in types} | {
        "0 to 16": {"x": (grey % 17).astype(float)},
        "pieces on a board": {"x": grey % 7},
        "12 bits": {"x": (grey * 16).astype("uint16")},
        "with signs": {"x": grey - 128},
        "fractions": {"x": grey / 255},
        "masks": {"x": grey > 128},
        "uint8, channels first": {"x": first.astype("uint8")},
        "uint8, channels last": {"x": colour.astype("uint8")},
        "int32, channels last": {"x": colour.astype("int32")},
        "one channel last": {"x": grey[..., None] / 255},
        "Fortran's order": {"x": numpy.asfortranarray(first / 255)},
        "rows": {"x": rows},
        "rows of whole numbers": {"x": grey[:, 0]},
        "rows of uint8": {"x": grey[:, 0].astype("uint8")},
        "classes as floats": {"x": rows, "y": Y.astype(float)},
        "classes with gaps": {"x": rows, "y": Y * 20},
        "dark test images": {"x": grey, "x_test": grey[:9] % 9, "y_test": Y[:9]},
        "values": {"x": rows, "y": rows[:, :2] + 1},
        "labels": {"x": rows, "y": rows[:, :3] > 0},
    }
    targets = {"values": {"target": "value"}, "labels": {"target": "labels"}}
    for number, (name, given) in enumerate(arrays.items()):
        numpy.savez(path := folder / f"{number}.npz", **{"y": Y} | given)
        yield name, {"source": f"npz:{path}", **targets.get(name, {})}
    yield "augmented", {"source": f"npz:{folder / '3.npz'}", "augment": ["flip", "crop"]}


def _factories(folder):
    for name, factory, options in (
        ("int64 arrays", "arrays", {"shape": [8, 8], "dtype": "int64"}),
        ("a Dataset of int64", "dataset", {"shape": [8, 8], "dtype": "int64"}),
        ("a Dataset, channels last", "dataset", {"shape": [8, 8, 3], "dtype": "uint8"}),
        ("workers", "dataset", {"shape": [8, 8, 3], "dtype": "uint8", "workers": 1}),
    ):
        yield name, {"source": f"factories:{factory}", "options": options}


def _pictures(folder):
    def colour(random):
        return Image.fromarray(random.integers(0, 256, (12, 20, 3), "uint8"))

    def deep(random):
        return Image.fromarray(random.integers(0, 4096, (12, 20), "uint16"))

    turned = Image.Exif()
    turned[0x0112] = 6  # Orientation: a quarter turn
    decomposed = unicodedata.normalize("NFD", "\u00e9tang")
    kinds = {
        "png": {},
        "jpeg": {"suffixes": [".JPG"]},
        "turned by EXIF": {"suffixes": [".jpg"], "exif": turned},
        "grey": {"make": lambda random: colour(random).convert("L")},
        "palette": {"make": lambda random: colour(random).convert("P"), "suffixes": [".gif"]},
        "transparent": {"make": lambda r: Image.fromarray(r.integers(0, 256, (9, 9, 4), "uint8"))},
        "CMYK": {"make": lambda random: colour(random).convert("CMYK"), "suffixes": [".jpg"]},
        "16 bits": {"make": deep},
        "floats": {"make": lambda r: Image.fromarray(r.random((9, 9), "f")), "suffixes": [".tif"]},
        "rare endings": {"suffixes": [".png", ".jfif"]},
        "train and test": {"classes": ["train/a", "train/b", "test/a", "test/b"]},
        "train and val": {"classes": ["train/a", "train/b", "val/a", "val/b"]},
        "a class from macOS": {"classes": [decomposed, "field"]},
        "thumbnails of a NAS": {"classes": ["a", "b", "@eaDir"]},
    }
    for number, (name, kind) in enumerate(kinds.items()):
        random, suffixes = _random(), kind.get("suffixes", [".png"])
        for place in kind.get("classes", ["a", "b/below"]):
            (within := folder / f"pictures{number}" / place).mkdir(parents=True)
            for k in range(12):
                path = within / f"{k}{suffixes[k % len(suffixes)]}"
                kind.get("make", colour)(random).save(path, exif=kind.get("exif", b""))
        data = {"source": f"folder:{folder}/pictures{number}", "image_size": 8}
        yield name, data
        if name == "16 bits":
            yield "12 of 16 bits, grey", data | {"image_white": 4095, "image_colours": "grey"}


def _tables(folder):
    x = 1 + _random().random((COUNT, 2))

    def text(form="%.4f,%.4f,%d", head="a,b,y", y=Y, x=x, end="\n"):
        return end.join(
            [head, *(form % (*row, label) for row, label in zip(x, y, strict=True)), ""]
        )

    columns = {
        "a": {"kind": "number", "typical": 1.5, "spread": 0.3},
        "b": {"kind": "category", "values": ["low", "high"]},
        "y": {"kind": "yes/no", "predict": True},
    }
    mixed = "a;b;y\n" + "".join(
        f"{'' if k % 9 == 0 else f'{a:.2f}'.replace('.', ',')};{('low', 'high')[int(b > 1.5)]};"
        f"{('no', 'yes')[k % 2]}\n"
        for k, (a, b) in enumerate(x)
    )
    tables = {
        "plain": (text(), {}),
        "numpy.savetxt": (text("%.18e,%.18e,%.18e", "# a,b,y", Y * 5), {}),
        "three decimals": (text("%.3f,%.3f,%d"), {}),
        "whole numbers": (text("%d,%d,%d", x=x * 500), {}),
        "zeros in front": (text("%05d,%.4f,%d", x=x * 500), {}),
        "quotes": (text('"%.4f","%.4f","%d"', '"a","b","y"'), {}),
        "spaces": (text("%.4f, %+.4f, %d", "a, b, y"), {}),
        "from Windows": ("\ufeff" + text(end="\r\n"), {}),
        "empty lines": (text(end="\n\n"), {}),
        "comments": (text() + "# measured in 2024, by machine 2, ward 3\n", {}),
        "numbers as names": (text(head="450,700,y"), {}),
        "equal names": (text(head="a,a,y"), {}),
        "an index of pandas": (text("%d,%.4f,%d", ",b,y", x=[*enumerate(x[:, 0])]), {}),
        "class numbers with gaps": (text(y=Y * 19 + 3), {}),
        "3 of 42 named classes": (text(y=Y * 19), {"classes": [f"c{k}" for k in range(42)]}),
        "amounts as classes": (text(y=900 + 7 * (numpy.arange(COUNT) * 2 // 3)), {}),
        "values": (text("%.3f,%.3f,%.3f", y=x.sum(1) / 2), {"target": "value"}),
        "two values": (text(), {"target": "value", "options": {"target": ["y", "a"]}}),
        "words as classes": (text("%.4f,%.4f,ward %d"), {}),
        "semicolons": (text("%.4f;%.4f;%d", "a;b;y").replace(".", ","), {}),
        "described columns": (mixed, {"columns": columns, "options": {}}),
    }
    for number, (name, (written, more)) in enumerate(tables.items()):
        (path := folder / f"{number}.csv").write_bytes(written.encode())
        yield name, {"source": f"csv:{path}", "options": {"target": "y"}, **more}
