"""Lists the licences of the packages in the installer or in a bundle, for an IT department.

`gossipd bundle` puts them into a CycloneDX file, a standard list of software components.
"""

from __future__ import annotations

import json
import zipfile
from collections.abc import Iterable
from importlib import metadata
from pathlib import Path

MAX_NAME_LENGTH = 100  # some packages have the licence's whole text in the field for its name


def licence_of(package: metadata.Distribution) -> str:
    """Return the licence that a package declares, or ''."""
    fields = package.metadata
    if expressions := fields.get_all("License-Expression"):
        return str(expressions[0])
    text = " ".join(fields.get_all("License", [])).strip()
    if text and text != "UNKNOWN" and len(text) <= MAX_NAME_LENGTH:
        return " ".join(text.split())
    names = [
        classifier.rpartition(" :: ")[2]
        for classifier in fields.get_all("Classifier", [])
        if classifier.startswith("License :: ")
    ]
    return ", ".join(names) or text.partition("\n")[0][:MAX_NAME_LENGTH]


def complete_cyclonedx(file: Path, wheels: Iterable[Path]) -> None:
    """Add the wheels' licences to a file of cyclonedx-py, and remove its guessed sources.

    cyclonedx-py says that every wheel is from PyPI. But pip may have built a wheel, or used another
    index.
    """
    licences = {wheel.name.partition("-")[0]: _licence_in(wheel) for wheel in wheels}
    document = json.loads(file.read_bytes())
    for component in document["components"]:
        sources = component.pop("externalReferences", [])
        component["hashes"] = [digest for source in sources for digest in source.get("hashes", [])]
        if licence := licences[component["name"]]:
            component["licenses"] = [{"license": {"name": licence}}]
        # Scanners look up vulnerabilities by a package's name on PyPI, and gossipd is not on PyPI.
        if component["name"] == "gossipd":
            component["purl"] = f"pkg:generic/gossipd@{component['version']}"
    file.write_text(json.dumps(document, indent=2), encoding="utf-8")


def _licence_in(wheel: Path) -> str:
    with zipfile.ZipFile(wheel) as archive:
        folders = zipfile.Path(archive).iterdir()
        folder = next(folder for folder in folders if folder.name.endswith(".dist-info"))
        return licence_of(metadata.PathDistribution(folder))
