"""Messages for the page. A finding has the same words as in a terminal, but not the same remedy.

A remedy that names a flag or a setting is replaced by what does the same on the page. If the page
has nothing for a command, the clause is left out, unless nothing else would be said.
"""

from __future__ import annotations

import re

from daemon.page.steps.uploads import without_paths

WORD = r"(?:'[^']*'|[^\s;)]+)"  # of a command
VALUE = r"""(?:"[^"]*" = )?(?:\{[^}]*\}|\[[^\]]*\]|"[^"]*"|[^\s;]+)"""  # of a setting
UNDER = r"(?:write |name it |say which )?under \[data"
AS_MISSING = "enter that as a code for missing values"
# A pattern, the page's words, and the input to which the message belongs. Earlier ones go first.
REMEDIES = (
    (r" \(in [^()]*; then restart gossipd\)", "", ""),
    (
        r"is (\S*?(\d+)[.,](\d+)) a fraction or a thousand\?",
        r"your file has numbers such as \1, which may mean \2\3 or have decimal places;",
        "",
    ),
    (r"; init --column .*?=codes'? keeps them apart", " (read as one value)", ""),
    (
        r"skewed: typical and spread .*? logarithm",
        "a few values are very large, so the model reads this column on a logarithmic scale",
        "",
    ),
    (
        r"hashed words; none is in the job",
        "free text; the study's plan lists none of its words",
        "",
    ),
    (r"days from 2000", "the model reads a date as a number of days", ""),
    (
        r": (?:if others have it, write its kind, or|write) typical and spread[^;]*",
        ", so the model cannot use it",
        "",
    ),
    (r"the job has no typical and spread for it", "the founder had too few values in it", ""),
    (
        r"clipped to (\S+) spreads from the typical number, for the model",
        r"the model limits extreme values to \1 standard deviations",
        "",
    ),
    (r"values that the job does not list share inputs", "unlisted values count as “other”", ""),
    (r"\b1 rare values are", "1 rare value is", ""),
    (r"name fewer statistics\.terms", "plan a study with fewer columns", ""),
    (r"--without that site", "without that site", ""),
    (r"that share\.least_records protects", "of too few records", ""),
    (r"\b(in|of) the job\b", r"\1 the study", ""),
    (r"the constant answer(?:, which looks at no input)?", "a guess that is the same for all", ""),
    (r"name one of them, as in .*#.*", "enter the name of one of them", "sheet"),
    (rf"{UNDER}\]: decimal = [^;]*|give --decimal ,", "choose the decimal mark", "decimal"),
    (rf"{UNDER}\]: dates = [^;]*", "choose whether the day or the month comes first", "dates"),
    (rf"{UNDER}\]: unmeasured = {VALUE}", "mark it as not measured", ""),
    (r"is in data\.unmeasured", "is marked as not measured", ""),
    (rf"{UNDER}\.names\](?:: {VALUE})?", "choose that column", ""),
    (rf'{UNDER}\.values\]: "[^"]*" = \{{\}}', "confirm your values as they are", ""),
    (rf"{UNDER}\.values\](?:(?:, with yours for …)?: {VALUE})?", "match your values", ""),
    (r"add what your (.*?) means to data\.values", r"say what your \1 means", ""),
    (rf"{UNDER}\.factors\] (what yours [^:]*): {VALUE}", r"enter \1", ""),
    (rf'{UNDER}\.factors\]: "[^"]*" =', "enter the factor", ""),
    (rf"{UNDER}\.factors\] in .*?: brightness = 1", "confirm their brightness", "brightness"),
    (rf"give --factor {WORD}", "enter a factor,", ""),
    (r"check data\.factors", "check the factor", ""),
    (rf"give --match {WORD} for each value", "match your values", ""),
    (rf" with --match {WORD}", "", ""),
    (r"add --event VALUE[^;]*", "choose that value", "events"),
    (r"--event: ", "", "events"),
    (r": --since COLUMN", "", "since"),
    (r": --censored-at COLUMN", "", "censored_at"),
    (r"--time, and add --censored-at", "the time; rows without the event have theirs in", "time"),
    (r"add --kind category or --kind number", "choose one of the two", "kind"),
    (r"add --kind category", "say that the outcome has classes", "kind"),
    (r", or give (--no-censoring instead of|one) --predict", "", ""),
    (rf"add --classes={WORD}", "add it to the further classes", "classes"),
    (r"with (gossipd init )?--classes", "under further classes", "classes"),
    (rf"{UNDER}\.missing\]: {VALUE}|(?:give|add) --missing {WORD}", AS_MISSING, "missing"),
    (r"as --column says", "as you have chosen", ""),
    (r"(?:give|add) --column .*?=(left out|\w+)'?", r"set its kind to “\1”", "kinds"),
    (r"--column '?(.*?)=(left out|\w+)'?", r"\1 as “\2”", "kinds"),
    (r"with --missing", "as codes for missing values", "missing"),
    (r'set kind = "([^"]*)"', r"set its kind to “\1”", ""),
    (r"--epsilon", "ε", "epsilon"),
    (r"leave out --base none|name one with --base", "use a pretrained model", "pretrained"),
    (r"add --base none", "use no pretrained model", "pretrained"),
    (rf"draft again with --time {WORD}", "go back and choose it as the time", ""),
    (r"--predict, --time, --censored-at and --since", "the outcome and the times", "time"),
    (r"--time\b", "the time", "time"),
    (r"--since\b", "a start of follow-up", "since"),
    (r"--predict\b", "the outcome", "outcome"),
    (rf"{UNDER}\.date_numbers\][^;]*", "save them as dates in your table", ""),
    (r", or lower --least-records", "", ""),
    (r"start (?:it|this peer) with --data FILE", "choose a file", "upload"),
    (r"start (?:it|this peer) with --data FOLDER", "choose that folder", "upload"),
    (r"restart with gossipd start --data FILE", "choose another file", "upload"),
    (r": gossipctl job repeat[^;.]*", ", repeat the study", ""),
    (r": gossipctl (?:job resume|train start)", ", resume it", ""),
)
COMMAND = r"gossipctl\b|gossipd (?:init|start|data|manual)\b|(?<![\w-])--[a-z]{3}"


def for_page(text: str, *, may_be_empty: bool = False) -> str:
    """A message without commands, flags and the paths of uploads."""
    text = without_paths(text)
    for pattern, words, _ in REMEDIES:
        text = re.sub(pattern, words, text)
    text = re.sub(rf" \([^()]*(?:{COMMAND})[^()]*\)", "", text)
    sentences = []
    for sentence in re.split(r"(?<=\.) ", text):
        clauses = sentence.removesuffix(".").split("; ")
        if kept := "; ".join(one for one in clauses if not re.search(COMMAND, one)):
            sentences.append(kept + "." * sentence.endswith("."))
    return " ".join(sentences) or ("" if may_be_empty else text)


def field_of(text: str, otherwise: str) -> str:
    """The input of the page with which the owner can follow a message's remedy."""
    fields = (field for pattern, _, field in REMEDIES if field and re.search(pattern, text))
    return next(fields, otherwise)


def as_loss(line: str) -> str:
    """A line of the account of what is left out, for a reader who does not know its form."""
    line = re.sub(r"^(rows not used: .*: )no (?!date in )(.*)", r"\1“\2” has no value", line)
    return re.sub(r"^([^:]*: [^:]*): ", r"\1 – ", for_page(line))
