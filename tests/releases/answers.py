"""What an answer of a release promises: its keys, its values, and the numbers in its sentences.

A later answer may have more keys, and may say the same in other words. It may not lose a key or a
number, fall silent where the release said something, or have a remark where that had none.
"""

import re

MIN_WORDS = 4  # of a sentence. Names and states, such as "has withdrawn", are shorter
NUMBER = re.compile(r"(?:(?<!\w)[-−])?\d+(?:[.,]\d+)*")


def comparable(then, now):
    """Return both answers without what may differ."""
    if isinstance(then, dict) and isinstance(now, dict):
        pairs = {key: comparable(then[key], now[key]) for key in then if key in now}
        before = {key: pair[0] for key, pair in pairs.items()}
        return then | before, {key: pair[1] for key, pair in pairs.items()}
    if _is_prose(then) and _is_prose(now) and type(then) is type(now):
        numbers = _numbers(then)
        return sorted(numbers), sorted(numbers & _numbers(now))
    if isinstance(then, list) and isinstance(now, list) and len(then) == len(now):
        pairs = list(map(comparable, then, now))
        return [pair[0] for pair in pairs], [pair[1] for pair in pairs]
    return then, now


def _is_prose(value):
    """Whether this is a sentence or a list of them. Figures, JSON and TOML are none."""
    if isinstance(value, list):
        return bool(value) and all(isinstance(item, str) and _is_prose(item) for item in value)
    if not isinstance(value, str) or re.search(r"^([{\[]|\w+ = )", value, re.MULTILINE):
        return False
    return sum(word[0].isalpha() for word in value.split()) >= MIN_WORDS


def _numbers(prose):
    return set(NUMBER.findall(prose if isinstance(prose, str) else " ".join(prose)))
