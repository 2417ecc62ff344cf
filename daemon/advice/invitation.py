"""Writes an invitation for `gossipctl invite --mail` and the page, and reads a pasted one."""

from __future__ import annotations

import re
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from daemon.version import VERSION

if TYPE_CHECKING:
    from gossipd.api.network import NewTicket


# The mail lists at most this many columns.
MAX_NAMES = 12
CPU_BUILDS = "https://download.pytorch.org/whl/cpu"
AS_SITE = " The others see you as {}."
LED_BY = "Led by: "
MAIL = """\
Please join our study. Your files stay on your machine: gossipd sends models and totals.
These can reveal something about your records; you read what this job does about it in step 3.
{study}
1. Install gossipd from the file that came with this mail, or ask your IT department.
   Windows: run gossipd-{version}-setup.exe; ask us for it if it is missing. It needs no
   administrator. It is unsigned, so Windows warns of an unknown publisher.
   Linux, or macOS 14 on Apple silicon, with Python 3.11 or newer: type this into a terminal,
   in that file's folder:
       python3 -m venv ~/gossipd-env
       . ~/gossipd-env/bin/activate
       pip install {wheel} --extra-index-url {cpu}
   That address avoids gigabytes of CUDA; leave the option out to use an NVIDIA GPU.
{formats}\
   Answers for your IT department and ethics board: gossipd manual it
   gossipd needs an outgoing connection to {addresses}.
2. Open its page in your browser, and paste this whole mail there. On Windows, choose gossipd
   in the Start menu, now and whenever you return. Elsewhere, type:
       gossipd open
   If it shows another study, press "All studies" first.
   To return later, also after a restart of the computer: ~/gossipd-env/bin/gossipd open
3. Choose your data, read what is asked, and approve or decline it.{name}
   You need {data}.

Your ticket is like a password. It admits {uses} until {until}:
{ticket}

On a machine without a browser, check your data and join with:
       gossipd data check {place} --join TICKET
       gossipd start --data {place} --join TICKET
"""


def mail(answer: NewTicket, job: dict[str, Any] | None) -> str:
    """Build the mail.

    `answer` is the reply of the API method `network.invite`. `job` is the network's job, as
    `job.show` returns it; None if there is no job yet.
    """
    uses = answer["uses"]
    study = (job or {}).get("study", {})
    labels = {"title": "Study", "purpose": "Purpose", "contact": "Contact"}
    study_lines = "".join(
        f"{label}: {study[key]}\n" for key, label in labels.items() if study.get(key)
    )
    if study.get("sites"):  # the first site leads the study
        study_lines += f"{LED_BY}{study['sites'][0]}\n"
    placeholder, data = _describe_needed_data(job["data"] if job else {})
    return MAIL.format(
        # A study's texts may spell a line break as the two characters \n.
        study=study_lines and "\n" + study_lines.replace("\\n", "\n"),
        wheel=_pip_argument(job or {}),
        addresses=" or ".join(answer["addresses"]),
        version=VERSION,
        cpu=CPU_BUILDS,
        formats=_describe_format_extras(job["data"] if job else {}),
        place=placeholder,
        data=data,
        ticket=answer["ticket"],
        until=time.strftime("%Y-%m-%d %H:%M", time.localtime(answer["expires_at"])),
        name=AS_SITE.format(answer["site"]) if answer.get("site") else "",
        uses="one peer" if uses == 1 else f"{uses} peers",
    )


def _pip_argument(job: dict[str, Any]) -> str:
    """Return the wheel's file name, with the extras that the job needs at every site."""
    extras = []
    if job.get("model", {}).get("base"):
        extras.append("pretrained")
    if job.get("privacy", {}).get("mechanism", "none") != "none":
        extras.append("privacy")
    file = f"gossipd-{VERSION}-py3-none-any.whl"
    return f"'{file}[{','.join(extras)}]'" if extras else file


def _describe_format_extras(data: dict[str, Any]) -> str:
    """Return lines about the pip extras that are needed only for certain file formats."""
    columns = data.get("columns") or {}
    text = ""
    # A job with very many columns has only their hash, under "attached".
    if columns or data.get("attached"):
        text += "   SPSS, Stata and SAS files need an extra: 'FILE.whl[statistics]'.\n"
    if data.get("classes") or any(column.get("kind") == "picture" for column in columns.values()):
        text += "   DICOM and HEIC files need the extra dicom or heic, as in 'FILE.whl[dicom]'.\n"
    return text


def site_in(text: str, sites: Iterable[str]) -> str:
    """Return the one of `sites` that a pasted mail invites, or ''. This is only a hint: the
    certificate proves the site, after joining.
    """
    # Undo line breaks and the > marks of a quoted mail.
    words = " ".join(word for word in text.split() if word.strip(">"))
    # Take the longest match, because a mail to the site "St. Mary" also matches the site "St".
    return max((site for site in sites if AS_SITE.format(site) in words), key=len, default="")


def inviter_in(text: str) -> str:
    """Return the site that a mail names as the study's leader, or ''. Nothing proves it."""
    line = re.search(rf"^[> ]*{LED_BY}(.{{1,80}})$", text, re.MULTILINE)
    return line[1].strip() if line else ""


def _describe_needed_data(data: dict[str, Any]) -> tuple[str, str]:
    """Return the placeholder for the receiver's data in the commands, and a description of the data
    that the job needs."""
    if columns := data.get("columns"):
        names = [name for name, column in columns.items() if column.get("kind") != "left out"]
        shown = ", ".join(names[:MAX_NAMES])
        if len(names) > MAX_NAMES:
            shown += " and more"
        return "FILE", f"a table with the columns {shown}; yours may have other names and units"
    if classes := data.get("classes"):
        return "FOLDER", f"a folder with a sub-folder of images for each of: {', '.join(classes)}"
    return "DATA", "a file or a folder with your records"
