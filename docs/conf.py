"""Sphinx's configuration of the documentation site: `make site`."""

from gossipd import manual


def address_of(topic: str) -> str:
    """The path of a topic's page in the site."""
    file = manual.find(topic)
    assert file is not None, topic
    return file.relative_to(manual.FOLDER).with_suffix(".html").as_posix()


project = "gossipd"
html_title = "gossipd"
extensions = ["myst_parser", "sphinx_reredirects"]
myst_heading_anchors = 3
html_theme = "furo"
html_show_copyright = False
html_show_sphinx = False
nitpicky = True
# Pages that people may have linked to lead to where their subjects are.
topics = [*manual.ALIASES, *(file.stem for file in manual.pages().values())]
redirects = {topic: "../" * topic.count("/") + address_of(topic) for topic in topics}
DECISIONS = {
    "security": (
        "001-plain-links",
        "012-certificates",
        "013-whose-jobs",
        "014-void-revocations",
        "019-revocations-end",
    ),
    "architecture": (
        "002-json-rpc-loop",
        "004-quick-learner-start",
        "007-records-and-fates",
        "017-msgspec-reads-messages",
        "026-website",
    ),
    "training": (
        "003-announced-partners",
        "005-claimed-parts",
        "015-one-run-after-another",
        "016-waiting-follows-progress",
    ),
    "reference/bandwidth": ("022-fragments", "023-data-links-use-threads"),
    "data": ("021-samples-from-disk",),
    "failure-detection": (
        "006-evidence",
        "008-membership-links",
        "009-founding-together",
        "018-accusations-as-a-set",
    ),
    "laboratory": ("010-the-laboratory",),
    "robustness": ("011-robust-mixing",),
    "reference/scripts": ("020-training-scripts",),
    "operations": ("024-reach", "025-dashboard"),
    "privacy": ("027-privacy",),
}
redirects |= {
    f"decisions/{name}": f"../{address_of(topic)}"
    for topic, names in DECISIONS.items()
    for name in names
}
