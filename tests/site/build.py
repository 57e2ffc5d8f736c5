"""Builds the manual as a site with mdBook, and checks its links: build.py OUTPUT_DIRECTORY

The pages are written for the repository, so mdBook gets a copy with adjusted links. Files outside docs/ that a page links to are
published under source/, which keeps the site independent of where the repository is hosted.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
DOCS = ROOT / "docs"
SUMMARY = DOCS / "SUMMARY.md"
# Code is matched too, so that what looks like a link in it is skipped.
CODE_OR_LINK = re.compile(r"```.*?```|`[^`]*`|\]\((?!\w+:)(?P<path>[^)#\s]+)", re.DOTALL)


def site_path(source: Path) -> Path:
    path = source.relative_to(DOCS) if source.is_relative_to(DOCS) else "source" / source.relative_to(ROOT)
    if source.is_dir():
        return path / "index.md"
    return path.with_name("index.md") if path.name == "README.md" else path


def pages_in(directory: Path) -> list[Path]:
    return sorted(page for page in directory.glob("*.md") if page.name != "README.md")


def entry(page: Path, base: Path) -> str:
    title = read(page).partition("\n")[0].lstrip("# ")
    return f"- [{title}]({os.path.relpath(page, base)})"


def read(source: Path) -> str:
    """Returns a page. A directory without a README stands for the list of its pages."""
    if source.is_dir():
        return "\n".join([f"# {source.relative_to(ROOT)}\n", *(entry(page, source) for page in pages_in(source))])
    return source.read_text(encoding="utf-8")


def relink(source: Path, text: str) -> tuple[str, set[Path]]:
    """Returns the text with the site's paths, and the files that it links to."""
    targets = set()

    def replace(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = ((source if source.is_dir() else source.parent) / match["path"]).resolve()
        if not target.exists() or not target.is_relative_to(ROOT):
            sys.exit(f"{source.relative_to(ROOT)}: the link to {match['path']} is broken")
        if any(part.startswith(".") for part in target.relative_to(ROOT).parts):
            sys.exit(f"{source.relative_to(ROOT)}: do not link to {match['path']}, because the published site omits hidden files")
        if (target / "README.md").exists():
            target /= "README.md"
        targets.add(target)
        return "](" + os.path.relpath(site_path(target), site_path(source).parent)

    return CODE_OR_LINK.sub(replace, text), targets


def copy_sources(directory: Path) -> None:
    """Copies the pages of the sidebar, and everything that they link to."""
    summary, listed = relink(SUMMARY, read(SUMMARY))
    if unlisted := set(DOCS.rglob("*.md")) - listed - {SUMMARY}:
        sys.exit(f"add to docs/SUMMARY.md: {', '.join(sorted(str(page.relative_to(DOCS)) for page in unlisted))}")
    wanted, copied = set(listed), set[Path]()
    while pending := wanted - copied:
        source = min(pending)
        copied.add(source)
        copy = directory / site_path(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if copy.suffix != ".md":
            shutil.copyfile(source, copy)
            continue
        text, targets = relink(source, read(source))
        copy.write_text(text, encoding="utf-8")
        wanted |= targets
        if source not in listed:
            # mdBook renders only the pages of the sidebar.
            summary += "  " + relink(SUMMARY, entry(source, DOCS))[0] + "\n"
    (directory / "SUMMARY.md").write_text(summary, encoding="utf-8")


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.links: set[str] = set()
        self.feed(read(path))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.links.add(value)


def broken_links(site: Path) -> Iterator[str]:
    """Checks the rendered pages, because mdBook's anchors can differ from GitHub's. Other sites are not contacted."""
    pages = {path: Page(path) for path in sorted(site.rglob("*.html"))}
    for path, page in pages.items():
        for link in sorted(page.links):
            url = urlsplit(link)
            if url.scheme:
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            exists = unquote(url.fragment) in pages[target].anchors if target in pages else target.is_file()
            if not exists or not target.is_relative_to(site):
                yield f"{path.relative_to(site)}: the link to {link} is broken"


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    site = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as book:
        for name in ("book.toml", "manual.css"):
            shutil.copy(HERE / name, book)
        copy_sources(Path(book, "src"))
        subprocess.run(["mdbook", "build", "--dest-dir", site, book], check=True)
    if problems := list(broken_links(site)):
        sys.exit("\n".join(problems))
    print(f"The manual is at {site / 'index.html'}")


if __name__ == "__main__":
    main()
