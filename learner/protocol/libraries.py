"""What an owner reads if this installation cannot train, because it was made for relaying."""

from importlib.util import find_spec

from gossipd.messages import Message, Remedy

NO_TORCH = Message(
    "PyTorch is not installed here",
    Remedy(
        "install gossipd again without --no-deps, or only relay with gossipd start --no-learner",
        page="install gossipd again, with all its packages",
    ),
)


def lacks_torch() -> bool:
    """Finds it out without the seconds of an import."""
    return find_spec("torch") is None
