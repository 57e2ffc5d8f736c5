"""Reads examples from the manual, so that tests run what users copy."""

import re

from .commands import expect
from .release import DEPLOY


def operations_page(name: str) -> str:
    return (DEPLOY.parent / "docs/operations" / name).read_text()


def kubernetes_pages() -> list[str]:
    return [page.read_text() for page in sorted((DEPLOY.parent / "docs/operations").glob("kubernetes*.md"))]


def code_block(page: str, marker: str) -> str:
    """Returns the first code block that contains the marker, from a page in docs/operations."""
    text = operations_page(page)
    blocks: list[str] = [block for block in re.findall(r"^```\w+\n(.*?)^```", text, re.M | re.S) if marker in block]
    expect(blocks, f"{page} has no code block with {marker}")
    return blocks[0]


def procedure(name: str) -> str:
    """Returns the code block that a Kubernetes page marks with this name."""
    text = "".join(kubernetes_pages())
    blocks: list[str] = re.findall(rf"^<!-- procedure: {name} -->\n```sh\n(.*?)^```", text, re.M | re.S)
    expect(len(blocks) == 1, f"the manual has {len(blocks)} procedures named {name}")
    return blocks[0]


def fill_in(script: str, replacements: dict[str, str]) -> str:
    """Replaces the parts of an example that a reader would replace."""
    for text in replacements:
        expect(text in script, f"{text!r} is not in {script}")
    return re.sub("|".join(map(re.escape, replacements)), lambda found: replacements[found[0]], script)


def for_release(script: str, name: str) -> str:
    """Addresses another release, its pods, its volumes and its values file."""
    return re.sub(
        r"(helm \w+ |statefulset[ /]|cronjob/|instance=)trellis\b|trellis(?=-\d|\.yaml)", lambda found: (found[1] or "") + name, script
    )


def interrupt(script: str, before: str) -> tuple[str, str]:
    """Splits a script before the last line that contains the text. Both parts can run."""
    expect(before in script, f"{before!r} is not in {script}")
    start = script.rfind("\n", 0, script.rindex(before)) + 1
    # The first part may end with `&&`.
    return script[:start] + "true\n", script[start:]


def team_values() -> str:
    return code_block("kubernetes.md", "accessSecret")


def team_entries() -> str:
    return code_block("security.md", "[[client]]")
