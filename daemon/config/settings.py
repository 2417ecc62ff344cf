"""A peer's configuration: a dataclass for each section of gossipd.toml, and the paths that follow.

The text in each `setting(…)` is the help that users read. Each added job has its own copy of
`Config`. A job's own settings are in `learner.job`.
"""

from __future__ import annotations

import os
import re
import socket
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gossipd.cores import usable_cores
from gossipd.system import folders
from gossipd.system.names import fits_socket
from gossipd.tasks.withholding import MIN_RECORDS
from learner.schema import found, section, setting

# The lock file in a data directory whose daemon was started by `gossipd run`.
LAUNCHER_LOCK = "run.lock"
DEFAULT_PORT = 7400
# The situations in which the daemon can run the owner's command `node.notify`.
OCCASIONS = ("approve", "left out", "cut off", "worse", "certificate")


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """This peer."""

    name: str = setting("", "a name for display; default: host name and port")
    data_dir: str = setting(
        "", f"state, checkpoints, control socket; default: {folders.DATA_FOLDER_TEXT}"
    )
    notify: str = setting(
        "", "a command of yours that runs when something needs you, with a JSON object on its"
        " standard input (gossipd manual operations)",
    )  # fmt: skip
    notify_about: tuple[str, ...] = setting(
        OCCASIONS, "when it runs: a job waits for your approval, this peer does not take part, has"
        " lost all others, its model gets worse or is no better than the constant answer, its"
        " certificate cannot be renewed",
        choices=OCCASIONS,
    )  # fmt: skip
    log_level: str = setting(
        "info", "how much to log", choices=("debug", "info", "warning", "error")
    )
    log_format: str = setting(
        "auto", "readable text or JSON lines; auto: text on a terminal, JSON elsewhere",
        choices=("auto", "text", "json"),
    )  # fmt: skip


@dataclass(frozen=True, slots=True)
class OverlaySettings:
    """Links to other peers."""

    listen: str = setting(
        "",
        "host:port for other peers; host * is all interfaces, port 0 chooses a free one; default:"
        " port 7400 or a free one, on all interfaces if the peer joins others on other machines,"
        " else on 127.0.0.1",
    )
    outbound_only: bool = setting(
        False,
        "open no port for other peers, ask no router and punch no hole; others reach this peer"
        " through a member that it has dialled",
    )
    advertise: tuple[str, ...] = setting(
        (),
        "addresses (wss://host:port) told to others, if they differ from this machine's own",
    )
    join: tuple[str, ...] = setting(
        (), "tickets (gossipctl invite), or addresses (wss://host:port) of members to join through"
    )
    insecure: bool = setting(
        False,
        "plain links, neither encrypted nor authenticated, only between daemons of this machine:"
        " for experiments",
    )
    certificate_days: float = setting(
        90.0, "how long the certificates that this peer issues are valid; renewed after two thirds"
    )
    upload_limit: float = setting(
        0.0, "Mbit/s that models to neighbours may take of this machine's connection; 0: no limit",
        minimum=0, maximum=1_000_000,
    )  # fmt: skip
    download_limit: float = setting(
        0.0, "the same for models from neighbours", minimum=0, maximum=1_000_000
    )
    relay: int = setting(
        256,
        "how many connections this peer passes on at a time between members that cannot reach each"
        " other; it cannot read them; 0: none",
        minimum=0,
        maximum=10_000,
    )
    map_port: bool = setting(
        True, "if others cannot reach this peer, ask the router to forward its port (PCP, NAT-PMP,"
        " UPnP)"
    )  # fmt: skip
    bbr: bool = setting(
        True,
        "ask Linux for the congestion control BBR on links that would otherwise start slowly in"
        " every round; false: keep the system's choice",
    )
    profile: str = setting(
        "auto",
        "time constants of failure detection; auto is wan if this peer listens for other machines"
        " or knows one, and otherwise lan",
        choices=("auto", "lan", "local", "wan"),
    )


@dataclass(frozen=True, slots=True)
class ControlSettings:
    """The JSON-RPC control API."""

    socket: str = setting("", "Unix socket (mode 0600); default: control.sock in the data dir")
    tcp: str = setting(
        "", "also listen on this host:port, with bearer tokens; beyond loopback only with TLS"
    )
    token_file: str = setting(
        "", "file (mode 0600) with the admin token; created if absent; default: control.token in"
        " the data dir"
    )  # fmt: skip
    read_token_file: str = setting(
        "", "file (mode 0600) with the read-only token; created if absent; default: read.token"
        " in the data dir"
    )  # fmt: skip
    tls_certificate: str = setting("", "PEM file with the certificate (chain) of control.tcp")
    tls_key: str = setting("", "PEM file (mode 0600) with its key")
    hosts: tuple[str, ...] = setting(
        (), "host names by which clients reach control.tcp; default: the host of control.tcp"
    )
    average_mb: float = setting(
        1000.0,
        "the most megabytes in one call of average, which needs three to five times that memory",
        minimum=0,
    )


@dataclass(frozen=True, slots=True)
class LearnerSettings:
    """The learner process."""

    enabled: bool = setting(True, "false: a tracker or observer that trains nothing")
    script: str = setting(
        "", "the command of your training script, such as 'python train.py', for jobs that train"
        " scripts; the daemon starts and supervises it. The word {offer} stands for the script that"
        " the leader offers (gossipd manual scripts)"
    )  # fmt: skip
    script_dir: str = setting(
        "", "the folder in which that command runs; default: the one in which the daemon starts"
    )
    threads: int = setting(
        0,
        "torch threads, also of a script that the daemon starts; 0 uses all cores that the CPU"
        " quota and the affinity allow",
        minimum=0,
        maximum=1024,
    )
    jobs_at_once: int = setting(
        1,
        "how many jobs of a network this peer trains at the same time; with more jobs, each gets"
        " time slices of ten minutes",
        minimum=1,
        maximum=64,
    )
    device: str = setting(
        "auto",
        "where to compute; auto: the first accelerator that works, else cpu",
        choices=("auto", "cpu", "cuda", "xpu", "mps"),
        also=("cuda:1", lambda name: bool(re.fullmatch(r"(cuda|xpu):\d{1,3}", name))),
    )
    nice: int = setting(
        5, "scheduling niceness, so that training does not delay the overlay", minimum=0, maximum=19
    )
    allow: tuple[str, ...] = setting(
        (),
        "what a job from the network may use of this machine: package.module:name to import,"
        " folder:PATH, npz:PATH or csv:PATH to read, mnist-download, fashion-mnist-download or"
        " cifar10-download to download that data set. The job chooses the options of the code:"
        " allow only code that is safe with any options",
    )
    code: str = setting(
        "ask",
        "code that a job brings along: ask (it runs once you have read and approved it) or refuse."
        " A machine that cannot confine it (Windows, macOS, Linux without Landlock) refuses it"
        " unless this is ask-unconfined, with which an offered script is never confined",
        choices=("ask", "refuse", "ask-unconfined"),
    )
    code_reads: tuple[str, ...] = setting(
        (), "files and folders that such code may read, besides this peer's data: for data that"
        " your own code loads",
    )  # fmt: skip
    code_variables: tuple[str, ...] = setting(
        (),
        "the names of environment variables that such code gets, besides those for search paths,"
        " the locale, threads and GPUs. The code can send their values to other members",
    )
    jobs_from: str = setting(
        "issuer",
        "the lowest role whose jobs this peer accepts: founder, issuer (and the founder) or member"
        " (all members); use the same value at all peers",
        choices=("founder", "issuer", "member"),
    )
    approve: str = setting(
        "private-data",
        "which jobs of others wait until you approve them (gossipctl job approve): always (all of"
        " them), private-data (those that would train on your own data), never. A training script"
        " of yours needs no approval: it says itself what it trains on",
        choices=("always", "private-data", "never"),
    )

    @property
    def threads_of_each(self) -> int:
        """The number of threads for one learner; 0 means all usable cores (`gossipd.cores`)."""
        if self.threads or self.jobs_at_once == 1:
            return self.threads
        return max(1, usable_cores() // self.jobs_at_once)


@dataclass(frozen=True, slots=True)
class DataSettings:
    """This peer's data."""

    source: str = setting(
        "", "use this data source instead of the job's, such as folder:/data/scans; this peer then"
        " trains on all of it"
    )  # fmt: skip
    dir: str = setting("", "where torchvision finds data sets; default: datasets in the data dir")
    part: str = setting(
        "", "which part of a shared data set, as k or k/n counted from 1; default: a free one"
    )
    decimal: str = setting(
        "",
        "the decimal mark of this peer's table, if the file does not tell",
        choices=("", ".", ","),
    )
    dates: str = setting(
        "", "whether its dates begin with the day or the month, if the file does not tell",
        choices=("", "day first", "month first"),
    )  # fmt: skip
    names: dict[str, Any] = setting(
        {}, 'this peer\'s names for columns of the job, as in {creatinine = "Krea"}'
    )
    values: dict[str, Any] = setting(
        {},
        'this peer\'s words for values of the job, as in {outcome = {home = "nach Hause"}};'
        " a value may have a list of words",
    )
    factors: dict[str, Any] = setting(
        {},
        "factors that give this peer's numbers the job's unit, as in {weight = 0.001} for"
        " grams; {brightness = 1} confirms pictures that are unlike the job's",
    )
    missing: dict[str, Any] = setting(
        {},
        'this peer\'s codes for missing values, as in {chol = [0], "*" = [-9]}; * is all columns',
    )
    date_numbers: dict[str, Any] = setting(
        {}, 'how this peer\'s numbers count dates, as in {admitted = "days from 1960"} for SAS'
    )
    unmeasured: tuple[str, ...] = setting(
        (), "input columns of the job that this peer does not have; it trains without them"
    )
    matchings: dict[str, Any] = setting(
        {}, "how the table is read for one job alone, by its name; data check writes them"
    )

    @property
    def own(self) -> dict[str, Any]:
        """The owner's settings for reading its table, in the form of
        `learner.job.columns.OwnTable`."""
        keys = ("decimal", "dates", "names", "values", "factors", "missing", "date_numbers")
        return {"unmeasured": list(self.unmeasured), **{key: getattr(self, key) for key in keys}}


@dataclass(frozen=True, slots=True)
class BasesSettings:
    """The pretrained models of jobs (gossipd manual pretrained)."""

    max_gb: float = setting(
        2.0,
        "jobs of others with a larger pretrained model are refused; 0: all that have one",
        minimum=0,
        maximum=1_000_000,
    )
    folders: tuple[str, ...] = setting(
        (),
        "folders with your own copies of pretrained models, or with a folder for each; they are"
        " used if their files have the job's hashes",
    )
    hub: bool = setting(
        True, "download a pretrained model from Hugging Face if no neighbour gives it"
    )


@dataclass(frozen=True, slots=True)
class ShareSettings:
    """What others get to know besides the models."""

    metrics: bool = setting(False, "this peer's accuracy and loss, for their dashboards")
    keys: tuple[str, ...] = setting(
        (),
        "keys of a script's config, or of a job's options, whose values may go to all members"
        " although they are or might be credentials",
    )
    least_records: int = setting(
        MIN_RECORDS,
        "no figure that others get rests on fewer records or groups"
        " (gossipd manual privacy); 0: no limit",
        minimum=0,
        maximum=1_000_000_000,
    )


@dataclass(frozen=True, slots=True)
class PrivacySettings:
    """What models may tell about this peer's records, over all jobs (gossipd manual privacy)."""

    require: bool = setting(False, "train only jobs with privacy.mechanism; refuse average")
    epsilon: float = setting(
        0.0, "the limit for all jobs on these data together, which implies require; 0: only each"
        " job's own",
        minimum=0, maximum=1000,
    )  # fmt: skip
    delta: float = setting(
        1e-5, "the probability with which that limit may fail", minimum=1e-12, maximum=0.1
    )
    secure_aggregation: bool = setting(
        False, "train only jobs with privacy.secure_aggregation; average only with masks"
    )

    @property
    def requires_noise(self) -> bool:
        """Whether nothing may leave without differential privacy, which would exceed any ε."""
        return self.require or self.epsilon > 0


@dataclass(frozen=True, slots=True)
class LieSettings:
    """Attacks by this peer on its neighbours, for experiments on one machine."""

    attack: str = setting(
        "", "NAME or NAME:key=value,… (gossipd manual robustness); only while listening on loopback"
    )
    accomplices: tuple[str, ...] = setting(
        (), "names or ids of the other attackers, which this peer does not treat as honest"
    )


@dataclass(frozen=True, slots=True)
class Config:
    """The complete configuration of a peer."""

    node: NodeSettings = section(NodeSettings)
    overlay: OverlaySettings = section(OverlaySettings)
    control: ControlSettings = section(ControlSettings)
    learner: LearnerSettings = section(LearnerSettings)
    data: DataSettings = section(DataSettings)
    bases: BasesSettings = section(BasesSettings)
    share: ShareSettings = section(ShareSettings)
    privacy: PrivacySettings = section(PrivacySettings)
    lie: LieSettings = section(LieSettings)
    # `found` declares a field that the program fills in, and that the user cannot set.
    job: str = found("")  # the id of the added job that this copy is for; '' for the first job
    priority: int = found(0)  # if not all jobs can train at once, a higher priority goes first
    file: str = found("gossipd.toml")  # the path of the configuration file

    def own_table(self, job_name: str) -> dict[str, Any]:
        """Return `data.own` with two more keys: `matching`, the matching for the job with this
        name, and `file`, a text that tells the owner where to change these settings.
        """
        file = self.file
        if self.job:
            file += ", unless this job was given --data: then use gossipd data check --accept"
        matching = self.data.matchings.get(job_name, {})
        return {**self.data.own, "matching": matching, "file": file}

    @property
    def data_dir(self) -> Path:
        """The directory for this peer's state."""
        return Path(self.node.data_dir or default_data_dir()).expanduser().absolute()

    @property
    def peer_dir(self) -> Path:
        """The data directory of the whole peer. An added job's `data_dir` is jobs/ID inside it."""
        return self.data_dir.parents[1] if self.job else self.data_dir

    @property
    def bases_dir(self) -> Path:
        """The directory with the pretrained models, which all jobs share."""
        return self.peer_dir / "bases"

    @property
    def background_log(self) -> Path:
        """The log of a daemon that `gossipd open`, `gossipd run` or a program has started."""
        return self.data_dir / "daemon.log"

    @property
    def control_socket(self) -> Path:
        """`control.socket`, or else control.sock in the data directory."""
        return Path(self.control.socket or self.data_dir / "control.sock").expanduser().absolute()

    @property
    def script_socket(self) -> Path:
        """The socket at which training scripts connect to this job's learner."""
        return self.script_socket_of(self.job)

    def script_socket_of(self, job: str) -> Path:
        """Return the `script_socket` of the job with this id; '' is the first job."""
        control = self.control_socket
        usual = control.with_suffix(f".{job[:8]}.script" if job else ".script")
        if not job or fits_socket(usual):
            return usual
        # The usual path is too long for a Unix socket, so use a name that is no longer than
        # "control.sock". Scripts need not know it, because they ask the daemon for an added job's
        # path.
        return control.with_name(f"{zlib.crc32(os.fsencode(usual.name)):08x}.job")

    @property
    def token_file(self) -> Path:
        """The file with the admin token for the TCP control port."""
        return Path(self.control.token_file or self.data_dir / "control.token").expanduser()

    @property
    def read_token_file(self) -> Path:
        """The file with the read-only token for the TCP control port."""
        return Path(self.control.read_token_file or self.data_dir / "read.token").expanduser()

    @property
    def control_tls(self) -> tuple[Path, Path] | None:
        """The certificate and key of the TCP control port, None without TLS."""
        if not self.control.tls_certificate:
            return None
        certificate = Path(self.control.tls_certificate).expanduser()
        return certificate, Path(self.control.tls_key).expanduser()

    @property
    def datasets(self) -> Path:
        """The directory in which torchvision finds data sets."""
        return Path(self.data.dir or self.data_dir / "datasets").expanduser().absolute()

    @property
    def own_part(self) -> tuple[int | None, int | None]:
        """This peer's part of a shared data set (`data.part`), as (index from 0, number of parts).
        A value that is not configured is None.
        """
        if not self.data.part:
            return None, None
        number, _, total = self.data.part.partition("/")
        return int(number) - 1, int(total) if total else None

    @property
    def secrets(self) -> tuple[str, ...]:
        """The paths that the code of a job must not be able to read."""
        control = self.control
        files = self.token_file, self.read_token_file, control.tls_key, self.control_socket
        return tuple(map(str, filter(None, (self.peer_dir, self.file, *files))))

    @property
    def display_name(self) -> str:
        """The configured name, or else the host name."""
        return self.node.name or socket.gethostname()


def default_data_dir() -> Path:
    """The default data directory; on Linux $XDG_DATA_HOME/gossipd."""
    return folders.data_folder().expanduser()


def default_config_file() -> Path:
    """The default configuration file; on Linux $XDG_CONFIG_HOME/gossipd/gossipd.toml."""
    return folders.config_folder() / "gossipd.toml"
