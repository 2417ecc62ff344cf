"""Splits and quotes command lines for this system's shell, and builds the commands in remedies.

Linux and macOS follow the POSIX shell. On Windows, a backslash is an ordinary character, and only
double quotes group words. Suggested commands are written for PowerShell. They may contain a name
that another peer has chosen, so a quoted word must not be able to start a command in cmd.exe
either.
"""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Iterable
from pathlib import Path

IS_WINDOWS = sys.platform == "win32"

# The suggested commands, by purpose. To "close" a path is to make it private, and to "take" a
# folder is to become its owner.
_LINUX_COMMANDS = {
    "delete files": "rm {paths}",
    "delete folder": "rm -r {paths}",
    "close file": "chmod 600 {paths}",
    "close folder": "chmod 700 {paths}",
    "take folder": "chown {user} {paths} && chmod 700 {paths}",
    "show disk errors": "dmesg",
    "set clock": "timedatectl set-ntp true",
}
_MACOS_COMMANDS = _LINUX_COMMANDS | {
    "show disk errors": "diskutil verifyVolume /",
    "set clock": "sudo systemsetup -setusingnetworktime on",
}
_WINDOWS_COMMANDS = {
    "delete files": "Remove-Item -LiteralPath {paths}",
    "delete folder": "Remove-Item -Recurse -LiteralPath {paths}",
    "close file": 'icacls {paths} /reset; icacls {paths} /inheritance:r /grant:r "{user}:F"',
    "close folder": (
        'icacls {paths} /reset; icacls {paths} /inheritance:r /grant:r "{user}:(OI)(CI)F"'
    ),
    "take folder": 'icacls {paths} /setowner "{user}" /t',
    "show disk errors": "chkdsk",
    "set clock": "w32tm /resync",
}
COMMANDS = {"linux": _LINUX_COMMANDS, "darwin": _MACOS_COMMANDS, "win32": _WINDOWS_COMMANDS}
ADMINISTRATOR = "administrator" if IS_WINDOWS else "root"

# PowerShell interprets these characters inside double quotes, unless a backtick precedes them.
_ACTIVE = "[$`\u201c\u201d\u201e]"
# One token for `split_windows`: all backslashes before a double quote, a backtick with the
# character that it escapes, or any single character.
_WINDOWS_TOKEN = re.compile(rf'\\+(?=")|`{_ACTIVE}|.', re.DOTALL)


def split(line: str) -> list[str]:
    """Split a command line into its words. Raises ValueError if a quote is not closed."""
    return split_windows(line) if IS_WINDOWS else shlex.split(line)


def is_python(program: str) -> bool:
    """Whether a word names a Python interpreter, such as env/bin/python3.12 or python.exe."""
    return re.fullmatch(r"python[\d.]*t?(\.exe)?", Path(program).name, re.IGNORECASE) is not None


def quote(word: str) -> str:
    """Quote a word, so that `split` and the system's shell read it as one."""
    return quote_windows(word) if IS_WINDOWS else shlex.quote(word)


def join(words: Iterable[str]) -> str:
    """Make the command line that `split` turns into these words."""
    return " ".join(quote(word) for word in words)


def typed(words: Iterable[str]) -> str:
    """Like `join`, for a line that a user types: PowerShell runs a quoted program only after &."""
    line = join(words)
    return f"& {line}" if IS_WINDOWS and line.startswith('"') else line


def command(purpose: str, *paths: Path) -> str:
    """Fill `paths` into this system's command for a purpose in COMMANDS, such as "delete files"."""
    from gossipd.system.private import owner_id

    template = COMMANDS.get(sys.platform, _LINUX_COMMANDS)[purpose]
    separator = ", " if IS_WINDOWS else " "  # PowerShell takes several paths as one list
    quoted = separator.join(quote(str(path)) for path in paths)
    return template.format(paths=quoted, user=owner_id() if "{user}" in template else "")


def quote_windows(word: str) -> str:
    """Quote a word for PowerShell, in a form that starts no command in cmd.exe either."""
    if re.fullmatch(r"[\w+=:./\\-]+", word):
        return word
    # Double the backslashes before a quote, also before the closing one, or they would escape it.
    word = re.sub(r'(\\+)(?="|\Z)', r"\1\1", word)
    word = re.sub(_ACTIVE, r"`\g<0>", word)
    word = word.replace('"', '""')  # with \", both shells would see the end of the quotation
    return f'"{word}"'


def split_windows(line: str) -> list[str]:
    """Split by the rules of Microsoft's C runtime, and undo the backticks of `quote_windows`."""
    words = []
    word: str | None = None  # the current word; None between words, as "" is a valid word
    is_quoted = False
    position = 0
    while match := _WINDOWS_TOKEN.match(line, position):
        text = match[0]
        position = match.end()
        is_before_quote = line.startswith('"', position)
        if text in " \t\r\n" and not is_quoted:
            if word is not None:
                words.append(word)
            word = None
            continue
        # The branches below set `text` to the characters that this token adds to the word.
        if text.startswith("\\") and is_before_quote:
            # Before a quote, each pair of backslashes stands for one backslash. A remaining
            # backslash makes the quote an ordinary character.
            backslash_pairs, escapes_quote = divmod(len(text), 2)
            text = text[:backslash_pairs]
            if escapes_quote:
                text += '"'
                position += 1
        elif text == '"' and is_quoted and is_before_quote:
            position += 1  # inside quotes, two quotes stand for one
        elif text == '"':
            is_quoted = not is_quoted  # any other quote opens or closes a quotation
            text = ""
        elif text.startswith("`") and is_quoted:
            text = text[-1]  # drop the backtick that `quote_windows` has added
        word = (word or "") + text
    if is_quoted:
        raise ValueError("No closing quotation")
    if word is not None:
        words.append(word)
    return words
