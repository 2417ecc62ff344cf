"""Dice alone, together and pooled: python examples/segmentation/volumes/compare.py

"Together" runs train.py three times, beside three daemons on this machine. All files are temporary.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import scans
import torch
from monai.metrics import compute_dice
from train import EPOCHS, network, train, volumes

from cli.local.daemons import LocalPeer, interrupt_on_sigterm, local_peer, wait_until
from cli.tables import table

HERE = Path(__file__).parent
LIMIT_S = 3600.0


def main() -> None:
    """Train in all three ways, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--epochs", type=int, default=EPOCHS)
    parser.add_argument("--seed", type=int, default=0)
    options = vars(parser.parse_args())
    interrupt_on_sigterm()
    torch.set_num_threads(1)
    with tempfile.TemporaryDirectory(prefix="scans-") as name:
        folder = Path(name)
        scans.write(folder, seed=options["seed"])
        sites = [folder / hospital for hospital in scans.HOSPITALS]
        rows = [("together", *scores(together(sites, **options), sites))]
        os.environ["GOSSIPD_ALONE"] = "1"
        for way, own in [("pooled", sites), *((f"alone: {site.name}", [site]) for site in sites)]:
            train(own, folder / "model.pt", **options)
            rows.append((way, *scores(folder / "model.pt", sites)))
    print(table(("", *(site.name.upper() for site in sites), "ALL"), rows))


def together(sites: list[Path], *, epochs: int, seed: int) -> Path:
    """The first site's checkpoint, after checking that all sites have saved the same model."""
    command = [sys.executable, HERE / "train.py", f"--epochs={epochs}", f"--seed={seed}"]
    with ExitStack() as stack:
        peers: list[LocalPeer] = []
        scripts = []
        for site in sites:
            flags = ["--join", peers[0].ticket] if peers else ["--job", str(HERE / "job.toml")]
            peers.append(stack.enter_context(local_peer(site.name, site / "peer", flags)))
            variables = {"GOSSIPD_DATA_DIR": str(site / "peer"), "OMP_NUM_THREADS": "1"}
            script = subprocess.Popen([*command, site], env=os.environ | variables)
            scripts.append(stack.enter_context(script))
            stack.callback(script.kill)

        def have_ended() -> bool:
            codes = [script.poll() for script in scripts]
            if any(codes):
                raise SystemExit("train.py has failed; its error is above")
            return None not in codes

        wait_until(have_ended, LIMIT_S, "training ends")
    first, *others = (site / "model.pt" for site in sites)
    for other in others:
        torch.testing.assert_close(torch.load(other), torch.load(first))
    return first


@torch.no_grad()
def scores(file: Path, sites: list[Path]) -> list[str]:
    """A checkpoint's mean Dice on the test scans of each site, and the mean of these."""
    model = network().eval()
    model.load_state_dict(torch.load(file))
    means = []
    for site in sites:
        tests = torch.utils.data.default_collate(list(volumes([site], "Ts")))
        means.append(compute_dice(model(tests["image"]) > 0, tests["label"]).mean().item())
    return [f"{mean:.2f}" for mean in (*means, sum(means) / len(means))]


if __name__ == "__main__":
    main()
