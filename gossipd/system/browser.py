"""Shows a secret link in the user's browser, so that no other user of the machine can use it.

The link logs its user in to the daemon's web pages. The risk is that other users can read it on a
command line:
- Linux shows command lines to all users, but the daemon can check which user's browser connects
  (`gossipd.system.users`). So the link may be on the command line;
- macOS shows command lines too, and offers no such check. So the link passes through a pipe and an
  Apple event. $BROWSER is ignored there, because that program would get the link on its command
  line;
- Windows shows a command line only to its own user and to administrators.
"""

from __future__ import annotations

import json
import subprocess
import sys
import webbrowser

APPLE_SCRIPT = ("/usr/bin/osascript",)
# Enough for a browser's first start. After this timeout, the link is printed, and is still valid.
OPEN_S = 30.0


def open_link(url: str) -> bool:
    """Open a URL in the browser. Returns False if no browser could be started."""
    if sys.platform == "darwin":
        return open_by_apple_event(url)
    else:
        return webbrowser.open(url)


def open_by_apple_event(url: str) -> bool:
    """Do what `open_link` does, on macOS."""
    script = f"open location {json.dumps(url)}\n".encode()  # AppleScript quotes ASCII as JSON does
    try:
        subprocess.run(APPLE_SCRIPT, input=script, capture_output=True, timeout=OPEN_S, check=True)
    except (OSError, subprocess.SubprocessError):
        return False
    return True
