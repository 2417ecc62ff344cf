"""Downloads bases from the Hugging Face Hub, and finds them in Hugging Face's cache.

The library huggingface_hub follows the user's settings: HF_ENDPOINT for a mirror, HF_TOKEN,
HF_HOME, HF_HUB_OFFLINE and proxies. A job or a model file can only name a model on that hub, never
another server.
"""

from __future__ import annotations

import os
import queue
import re
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from gossipd.bases.libraries import how_to_install
from gossipd.bases.pin import BaseError, is_hub_name
from gossipd.printable import printable

# The timeout of a request for metadata. Without it, a firewall that drops packets would let the
# library wait and retry for minutes.
ANSWER_S = 8.0
# The HTTP statuses after which a request is repeated: "Too Many Requests", "Service Unavailable".
BUSY = (429, 503)
WAITS_S = (1.0, 2.0, 4.0, 8.0, 16.0)  # the pauses before retries, unless the hub asks for more
# The limit for all pauses of one request together. The hub's rate limit counts requests over five
# minutes.
PATIENCE_S = 330.0
# The limit for the user's HF_HUB_ETAG_TIMEOUT and HF_HUB_DOWNLOAD_TIMEOUT. Above 2**31 ms (25
# days), the library's httpcore2 raises OverflowError when it connects.
LONGEST_TIMEOUT_S = 86_400

Answer = TypeVar("Answer")
# A function that shows a message of progress to the user, or None.
Tell = Callable[[str], None] | None


class Unreachable(BaseError):
    """The hub does not answer, or this machine is configured not to contact it."""


@dataclass(frozen=True, slots=True)
class Listing:
    """One revision of a model on the hub.

    - `revision`: the hash of the commit;
    - `files`: the names of its files;
    - `licence`: the licence from the model card, or '';
    - `gated`: whether users must accept the model's terms before a download.
    """

    revision: str
    files: tuple[str, ...]
    licence: str
    gated: bool = False


def address() -> str:
    """Return the host of the hub or of the user's mirror, without any password in the URL."""
    endpoint = os.environ.get("HF_ENDPOINT") or "huggingface.co"
    return endpoint.rpartition("://")[2].rpartition("@")[2].rstrip("/")


def listing(name: str, revision: str | None = None, *, say: Tell = None) -> Listing:
    """Ask the hub for a model's revision and files. Raises Unreachable, BaseError."""
    client = _client()
    answers: queue.SimpleQueue[Any] = queue.SimpleQueue()

    def ask() -> None:
        try:
            answers.put(client.HfApi().model_info(name, revision=revision, timeout=ANSWER_S))
        except Exception as error:
            answers.put(error)

    def in_time() -> Any:
        """Ask in a thread, because no timeout of the library covers the DNS lookup."""
        threading.Thread(target=ask, daemon=True).start()
        try:
            answer = answers.get(timeout=ANSWER_S)
        except queue.Empty:
            raise Unreachable(f"{address()} does not answer within {ANSWER_S:g} s") from None
        if isinstance(answer, Exception):
            raise answer
        return answer

    info = _with_retries(in_time, name, say)
    # The model card names a standard licence in "license", and any other in "license_name".
    card = info.card_data or {}
    licence = card.get("license_name") or card.get("license") or ""
    licence = ", ".join(map(str, licence)) if isinstance(licence, list) else str(licence)
    files = tuple(sibling.rfilename for sibling in info.siblings or ())
    return Listing(str(info.sha), files, licence, bool(info.gated))


def size(name: str, revision: str, file: str, *, say: Tell = None) -> int:
    """Ask the hub for the size of a file in bytes; not all mirrors include sizes in a listing.
    Raises Unreachable, BaseError.
    """
    client = _client()

    def ask() -> int:
        url = client.hf_hub_url(name, file, revision=revision)
        return int(client.get_hf_file_metadata(url, timeout=ANSWER_S).size or 0)

    return _with_retries(ask, name, say)


def download(name: str, revision: str, file: str, *, say: Tell = None) -> Path:
    """Download one file of a model into Hugging Face's cache, and return its path. Raises
    Unreachable, BaseError.
    """
    fetch = _client().hf_hub_download
    return Path(_with_retries(lambda: fetch(name, file, revision=revision), name, say))


def _with_retries(ask: Callable[[], Answer], name: str, say: Tell) -> Answer:
    """Call `ask` about the model `name`, and repeat that while the hub is busy."""
    waits_s = [*WAITS_S]
    left_s = PATIENCE_S
    while True:
        try:
            return ask()
        except BaseError:
            raise
        except Exception as error:  # the client's HTTP library differs between its versions
            # The HTTP response is an attribute of the error, or of the error that it wraps.
            responses: list[Any] = [getattr(e, "response", None) for e in (error, error.__cause__)]
            busy = [
                response for response in responses if getattr(response, "status_code", None) in BUSY
            ]
            if not busy:
                raise _translated(error, name) from error
            finding = f"{address()} is busy (HTTP {busy[0].status_code})"
            if (
                not waits_s
                or (wait_s := max(waits_s.pop(0), _requested_wait_s(busy[0].headers))) > left_s
            ):
                raise Unreachable(f"{finding}; try again later") from error
        if say is not None:
            say(f"{finding}; asking again in {wait_s:g} s")
        time.sleep(wait_s)
        left_s -= wait_s


def _requested_wait_s(headers: Any) -> float:
    """Return the seconds that a response asks the client to wait, or 0."""
    match = re.fullmatch(r"(\d+)", headers.get("Retry-After", "").strip())
    # In the header RateLimit, "r=0;t=55" means that no request remains for the next 55 seconds.
    match = match or re.search(r"\br=0;\s*t=(\d+)", headers.get("RateLimit", ""))
    return float(match[1]) if match else 0.0


def _client() -> Any:
    """Return huggingface_hub, with its timeouts limited for this whole process."""
    try:
        import huggingface_hub.constants
    except ImportError:
        raise BaseError(f"the hub's client is not installed: {how_to_install()}") from None
    constants = huggingface_hub.constants
    constants.HF_HUB_ETAG_TIMEOUT = min(constants.HF_HUB_ETAG_TIMEOUT, LONGEST_TIMEOUT_S)
    constants.HF_HUB_DOWNLOAD_TIMEOUT = min(constants.HF_HUB_DOWNLOAD_TIMEOUT, LONGEST_TIMEOUT_S)
    return huggingface_hub


def _translated(error: Exception, name: str) -> BaseError:
    """Convert an error of huggingface_hub to a BaseError that tells the user what to do."""
    # Recognise the error by the names of its classes and by its HTTP status, so that none of the
    # library's classes has to be imported. The error that it wraps counts too.
    causes = [cause for cause in (error, error.__cause__) if cause is not None]
    kinds = {kind.__name__ for cause in causes for kind in type(cause).__mro__}
    statuses = {getattr(getattr(cause, "response", None), "status_code", None) for cause in causes}
    if "GatedRepoError" in kinds:
        return BaseError(
            f"{name} is gated: accept its terms at huggingface.co/{name}, then run `hf auth login`"
        )
    if "RevisionNotFoundError" in kinds:
        return BaseError(f"{address()} no longer has the pinned revision of {name}")
    if statuses & {401, 403, 404}:
        return BaseError(
            f"{address()} has no model {name}, or does not give it to you: check the spelling, as"
            " in timm/resnet18.a1_in1k; a private model needs `hf auth login`; a folder is written"
            " as ./NAME"
        )
    if "OfflineModeIsEnabled" in kinds:
        return Unreachable("HF_HUB_OFFLINE forbids asking the hub")
    if isinstance(error, OSError) and error.filename:  # the error is a file's, not the network's
        return BaseError(f"Hugging Face's cache cannot be written ({error}); set HF_HOME")
    detail = printable(str(error).partition("\n")[0][:200]) or type(error).__name__
    return Unreachable(f"{address()} cannot be reached: {detail}")


def cache() -> Path:
    """Find Hugging Face's cache, as huggingface_hub would, without importing it."""
    user_cache = os.environ.get("XDG_CACHE_HOME") or "~/.cache"
    home = os.environ.get("HF_HOME") or f"{user_cache}/huggingface"
    hub_cache = os.environ.get("HF_HUB_CACHE") or os.environ.get("HUGGINGFACE_HUB_CACHE")
    return Path(os.path.expanduser(hub_cache or f"{home}/hub"))


def snapshots(name: str, root: Path | None = None) -> list[Path]:
    """List the folders of a model's cached revisions, with the main branch's revision first. `root`
    is a copy of the cache to use in place of the usual cache.
    """
    if not is_hub_name(name):
        return []
    # The cache has a folder for each model. In it, `snapshots` has a folder for each revision, and
    # the file `refs/main` names the main branch's revision.
    model = (root or cache()) / f"models--{name.replace('/', '--')}"
    try:
        revisions = sorted((model / "snapshots").iterdir())
        main = model / "refs" / "main"
        newest = main.read_text(encoding="utf-8").strip() if main.exists() else ""
    except (OSError, ValueError):
        return []
    return sorted(revisions, key=lambda revision: revision.name != newest)
