"""Hooks for MkDocs, which make a site of pages that are written to be read in the repository.

The navigation comes from the index, docs/README.md, and from the contributors' index, which it
lists. Files and folders that a page links to are copied into the site. A link to something that
does not exist is left for MkDocs to report.
"""

import posixpath
import re
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

LINK = re.compile(r"(?ms)^ *```.*?^ *```|`[^`\n]*`|\]\((?P<target>[\w.][\w./-]*)(?=[#)])")
"""Matches code as well, so that what looks like a link inside it is skipped."""
IMAGES = (".png", ".svg")
INDEX = "README.md"


def on_config(config: MkDocsConfig) -> None:
    """Makes a tab of each section of the index, and a group of each subsection."""
    docs = Path(config.docs_dir).resolve()
    config.nav = [{"Home": INDEX}, *_navigation(docs / INDEX, docs)]


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Adds what the pages link to, and points their links at it."""
    docs = Path(config.docs_dir).resolve()
    pages = [(file, (docs / file.src_uri).parent) for file in files.documentation_pages()]

    def relink(link: re.Match[str]) -> str:
        path = (folder / (link["target"] or "")).resolve()
        if not (link["target"] and path.exists() and path.is_relative_to(docs.parent)):
            return link[0]
        address = _address(path, docs)
        if address not in files.src_uris:
            content = _listing(path) if path.is_dir() else path.read_bytes()
            added = File.generated(config, address, content=content)
            files.append(added)
            if added.is_documentation_page():
                pages.append((added, path if path.is_dir() else path.parent))
        return "](" + posixpath.relpath(address, posixpath.dirname(page.src_uri) or ".")

    while pages:
        page, folder = pages.pop()
        page.content_string = LINK.sub(relink, page.content_string)


def on_page_content(html: str, **_: Any) -> str:
    """Removes the backslash that a bar needs in a table's code, as a forge does."""
    return re.sub(r"<td\b.*?</td>", lambda cell: cell[0].replace("\\|", "|"), html)


def _navigation(index: Path, docs: Path) -> list[Any]:
    """Lists the pages of an index under its headings, with those of each index that it names."""
    levels: list[list[Any]] = [[]]
    for line in index.read_text("utf-8").splitlines():
        if heading := re.match(r"#(#+) (.+)", line):
            levels[len(heading[1]) :] = [[]]
            levels[-2].append({heading[2]: levels[-1]})
        elif entry := re.match(r"- \[(.+?)\]\((.+?)\)", line):
            page = (index.parent / entry[2]).resolve()
            levels[-1].append({entry[1]: _address(page, docs)})
            if page.name == INDEX:
                levels[-1] += _navigation(page, docs)
    return levels[0]


def _address(path: Path, docs: Path) -> str:
    if path.is_relative_to(docs) and path.suffix in (".md", *IMAGES):
        return path.relative_to(docs).as_posix()
    # MkDocs leaves out names that begin with a dot.
    address = f"source/{path.relative_to(docs.parent).as_posix()}".replace("/.", "/")
    if path.is_dir():
        return f"{address}/index.md"
    return address if path.suffix in (".md", *IMAGES) else f"{address}.txt"


def _listing(folder: Path) -> str:
    lines = [f"# {folder.name}", ""]
    for path in sorted(folder.glob("[!._]*")):
        title = path.name
        if path.suffix == ".md":
            title = path.read_text("utf-8").partition("\n")[0].removeprefix("# ")
        lines.append(f"- [{title}]({path.name})")
    return "\n".join(lines)
