"""The mail that invites an owner, for `gossipctl invite --mail` and for the page."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any

from daemon.version import VERSION

MOST_NAMES = 12
CPU_BUILDS = "https://download.pytorch.org/whl/cpu"
AS_SITE = " The others see you as {}."
MAIL = """\
Please join our study. Your data stay on your machine: gossipd sends models and totals only.
These can reveal something about your records; you read what this job does about it in step 3.
{study}
1. Install gossipd from the file that came with this mail (Linux, Python 3.11 or newer).
   Type this into a terminal, in that file's folder, or ask your IT department:
       python3 -m venv ~/gossipd-env
       . ~/gossipd-env/bin/activate
       pip install gossipd-{version}-py3-none-any.whl --extra-index-url {cpu}
   That address avoids gigabytes of CUDA; leave the option out to use an NVIDIA GPU.
   Answers for your IT department and ethics board: gossipd manual it
   gossipd needs an outgoing connection to {addresses}.
2. Open its page in your browser, and paste this whole mail there:
       gossipd open
   To return later, also after a restart of the computer: ~/gossipd-env/bin/gossipd open
3. Choose your data, read what is asked, and approve it.{name}
   You need {data}.

Your ticket is like a password. It admits {uses} until {until}:
{ticket}

On a machine without a browser, check your data and join with:
       gossipd data check {place} --join TICKET
       gossipd start --data {place} --join TICKET
"""


def mail(answer: dict[str, Any], job: dict[str, Any] | None) -> str:
    """The text for an answer of `network.invite`, and the `job` of `job.show`."""
    count, study = answer["uses"], (job or {}).get("study", {})
    labels = {"title": "Study", "purpose": "Purpose", "contact": "Contact"}
    about = "".join(f"{label}: {study[key]}\n" for key, label in labels.items() if study.get(key))
    place, data = _wanted(job["data"] if job else {})
    return MAIL.format(
        study=about and "\n" + about.replace("\\n", "\n"),
        version=VERSION,
        addresses=" or ".join(answer["addresses"]),
        cpu=CPU_BUILDS,
        place=place,
        data=data,
        ticket=answer["ticket"],
        until=time.strftime("%Y-%m-%d %H:%M", time.localtime(answer["expires_at"])),
        name=AS_SITE.format(answer["site"]) if answer.get("site") else "",
        uses="one peer" if count == 1 else f"{count} peers",
    )


def site_in(text: str, sites: Iterable[str]) -> str:
    """The site that a mail addresses, or ''. Only the certificate proves it, after joining."""
    words = " ".join(word for word in text.split() if word.strip(">"))
    return max((site for site in sites if AS_SITE.format(site) in words), key=len, default="")


def _wanted(data: dict[str, Any]) -> tuple[str, str]:
    """What stands for the receiver's data in the commands, and what they have to be."""
    if columns := data.get("columns"):
        names = [name for name, column in columns.items() if column.get("kind") != "left out"]
        shown = ", ".join(names[:MOST_NAMES])
        if len(names) > MOST_NAMES:
            shown += " and more"
        return "FILE", f"a table with the columns {shown}; yours may have other names and units"
    if classes := data.get("classes"):
        return "FOLDER", f"a folder with a sub-folder of images for each of: {', '.join(classes)}"
    return "DATA", "a file or a folder with your records"
