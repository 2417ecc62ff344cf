"""What an owner reads if this installation cannot train, because it was made for relaying."""

from importlib.util import find_spec

NO_TORCH = (
    "PyTorch is not installed here; install gossipd again without --no-deps, or only relay with"
    " gossipd start --no-learner"
)


def lacks_torch() -> bool:
    """Finds it out without the seconds of an import."""
    return find_spec("torch") is None
