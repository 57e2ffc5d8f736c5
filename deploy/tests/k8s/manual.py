"""Reads examples from the manual, so that tests run what users copy."""

import re

from .commands import expect
from .release import DEPLOY


def code_block(page: str, marker: str) -> str:
    """Returns the first code block that contains the marker, from a page in docs/operations."""
    text = (DEPLOY.parent / "docs/operations" / page).read_text()
    blocks: list[str] = [block for block in re.findall(r"^```\w+\n(.*?)^```", text, re.M | re.S) if marker in block]
    expect(blocks, f"{page} has no code block with {marker}")
    return blocks[0]


def team_values() -> str:
    return code_block("sharing-a-cluster.md", "accessSecret")


def team_entries() -> str:
    return code_block("sharing-a-cluster.md", "[[client]]")


def token_functions() -> str:
    """Returns the definitions of the shell functions, without the commands after them."""
    return "".join(re.findall(r"^\w+\(\) \{\n.*?^\}\n", code_block("kubernetes-security.md", "new_token()"), re.M | re.S))
