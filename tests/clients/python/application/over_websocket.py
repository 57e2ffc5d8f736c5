"""Runs the WebSocket worker of the given page, with another address and queue. Its `print` takes JOB_SECONDS for a message."""

import re
import sys
import time
from pathlib import Path

from websockets.exceptions import ConnectionClosedOK

from events import ADDRESS, JOB_SECONDS, TUBE, report


def translate(first: object, *rest: object, **_: object) -> None:
    if first == "sending mail to":
        report("run", str(rest[0]))
        time.sleep(JOB_SECONDS)
        return
    is_settlement = isinstance(first, dict) and "results" in first
    # A stopping node closes a connection with code 1001, also one that has not yet subscribed.
    is_orderly_close = any(isinstance(item, ConnectionClosedOK) for item in rest)
    if not is_settlement and not is_orderly_close:
        report("error", repr([first, *rest]))


def main(page: str) -> None:
    blocks = re.findall(r"```python\n(.*?)```", Path(page).read_text(), re.DOTALL)
    [code] = [block for block in blocks if "/v1/work" in block]
    code = re.sub(r"127\.0\.0\.1:\d+", ADDRESS, code).replace('"emails"', repr(TUBE))
    exec(code, {"print": translate})


if __name__ == "__main__":
    main(sys.argv[1])
