"""Runs the manual's line for a tracker with the real program, and prints what the crew reads.

    unshare … python -m tests.system.processes.crew.tracker_lines TRACKER FOLDER

Gitea is real. For GitHub and GitLab there is a stand-in, whose REST API ignores the label. Every
tracker has the issues of `ISSUES` and a pull request, in pages of two.
"""

import http.server
import json
import os
import shutil
import socket
import subprocess
import sys
import threading
from pathlib import Path
from typing import ClassVar
from urllib.parse import parse_qs, urlsplit

from mesh.crew.backlog.drafts import Known
from mesh.crew.backlog.reading import read_backlog
from tests.system.processes.crew.forge_week import Forge, documented, gitea_line

ISSUES = {1: [], 2: [], 3: [], 4: [1, 2, 3], 5: [], 6: [5], 7: [8], 8: []}
"""The issues that each one waits for. On GitHub's REST API, those are its sub-issues."""
UNLABELLED, CLOSED, PULL = 5, 8, 9
OPEN = [number for number in reversed(ISSUES) if number != CLOSED]


def listed(line, folder):
    """Return each item's predecessors and what is skipped, or None if the line fails."""
    if subprocess.run(["sh", "-c", line], cwd=folder, stdout=sys.stderr).returncode:
        return None
    backlog = read_backlog(Path("issues.json"), (folder / "issues.json").read_bytes(), "", Known())
    skipped = [it.place for it in backlog.skipped]
    return [{it.id: sorted(it.after) for it in backlog.items}, skipped, backlog.warnings]


def gitea(folder):
    forge = Forge(shutil.which("gitea"), folder / "gitea", "[api]\nMAX_RESPONSE_ITEMS = 2\n")
    shop = "/repos/team/shop"
    forge.call("POST", "/orgs", username="team")
    forge.call("POST", "/orgs/team/repos", name="shop", auto_init=True, default_branch="main")
    labels = [
        forge.call("POST", f"{owner}/labels", name="ready", color="#00aa00")["id"]
        for owner in ("/orgs/team", shop)
    ]
    for number in ISSUES:
        own = [labels[number % 2]] * (number != UNLABELLED)
        forge.call("POST", f"{shop}/issues", title=f"T{number}", labels=own)
    for number, blocker in ((it, each) for it in ISSUES for each in ISSUES[it]):
        other = {"owner": "team", "repo": "shop", "index": blocker}
        forge.call("POST", f"{shop}/issues/{number}/dependencies", **other)
    forge.call("PATCH", f"{shop}/issues/{CLOSED}", state="closed")
    forge.call("POST", f"{shop}/contents/tea", content="", new_branch="tea")
    forge.patiently("POST", f"{shop}/pulls", title="Pull", head="tea", base="main", labels=labels)
    line = gitea_line(folder, "team/shop")
    seen = {"all": listed(line, folder), "unknown": listed(line.replace("ready", "raedy"), folder)}
    seen["failing"] = [listed(line.replace(it, "gone"), folder) for it in ("shop", "/dependencies")]
    forge.stop()
    seen["failing"].append(listed(line, folder))
    return seen


def state(number):
    return "closed" if number == CLOSED else "open"


def of_github(number):
    address, parts = "http://api.github.localhost/repos/team/shop/issues", ISSUES.get(number, [])
    parents = [f"{address}/{it}" for it in ISSUES if number in ISSUES[it]]
    return {
        "number": number, "title": f"T{number}", "body": None, "state": state(number),
        "url": f"{address}/{number}", "labels": [{"name": "ready"}] * (number != UNLABELLED),
        "parent_issue_url": next(iter(parents), None),
        "sub_issues_summary": {"total": len(parts), "completed": parts.count(CLOSED)},
        **({"pull_request": {"merged_at": None}} if number == PULL else {}),
    }  # fmt: skip


def of_search(number):
    def node(it):
        url = f"http://github.localhost/team/shop/issues/{it}"
        return {"number": it, "title": f"T{it}", "url": url, "state": state(it).upper()}

    blockers = [*map(node, ISSUES.get(number, []))]
    return node(number) | {"blockedBy": {"nodes": blockers, "totalCount": len(blockers)}}


def of_gitlab(number):
    return {
        "id": 100 + number, "iid": number, "title": f"T{number}", "description": None,
        "state": state(number).replace("open", "opened"),
        "web_url": f"http://127.0.0.1/team/shop/-/issues/{number}",
        "labels": ["ready"] * (number != UNLABELLED),
    }  # fmt: skip


class StandIn(http.server.BaseHTTPRequestHandler):
    found: ClassVar = [it for it in OPEN if it != UNLABELLED]
    """What GitHub's search finds."""
    broken = "\0"
    """A request whose address has this text fails."""

    def do_GET(self):
        address = urlsplit(self.path)
        page, path = int(parse_qs(address.query).get("page", [1])[0]), address.path
        if path.endswith("/links"):
            blockers = map(of_gitlab, ISSUES[int(path.split("/")[-2])])
            self.answer([it | {"link_type": "is_blocked_by"} for it in blockers])
        elif path.endswith("/issues"):
            rows = [*map(of_gitlab, OPEN)] if "/v4/" in path else [*map(of_github, [PULL, *OPEN])]
            link = f'<http://{self.headers["Host"]}{path}?page={page + 1}>; rel="next"'
            self.answer(rows[2 * page - 2 : 2 * page], link * (2 * page < len(rows)))
        else:
            self.answer({"id": 7})

    def do_POST(self):
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if "search(" not in asked["query"]:
            self.answer({"data": {}})
            return
        found = self.found * ("label:ready" in asked["variables"]["query"])
        search = {"issueCount": len(found), "nodes": [*map(of_search, found[:1000])]}
        self.answer({"data": {"repository": {"hasIssuesEnabled": True}, "search": search}})

    def answer(self, value, link=""):
        is_broken = self.broken in self.path
        self.send_response(403 if is_broken else 200)
        for name, text in {"Content-Type": "application/json", "Link": link}.items():
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(json.dumps({"message": "No"} if is_broken else value).encode())

    def log_message(self, *_):
        pass


def stood_in(beginning, folder):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 80), StandIn)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    os.environ.update(
        GH_REPO="github.localhost/team/shop", GH_HOST="github.localhost", GH_TOKEN="made-up",
        GH_NO_UPDATE_NOTIFIER="1", GH_TELEMETRY="false", HTTP_PROXY="http://127.0.0.1:80",
        GITLAB_HOST="127.0.0.1", GITLAB_TOKEN="made-up", API_PROTOCOL="http",
        GLAB_CHECK_UPDATE="false", GLAB_SEND_TELEMETRY="false",
    )  # fmt: skip
    for words in ("init -q", "remote add origin http://127.0.0.1/team/shop.git"):
        subprocess.run(["git", *words.split()], cwd=folder, check=True)
    line = documented(beginning)
    seen = {"all": listed(line, folder), "unknown": listed(line.replace("ready", "raedy"), folder)}
    faults = {"gh issue": ["graphql"], "gh api": ["page=2"], "glab api": ["page=2", "/4/links"]}
    seen["failing"] = []
    for StandIn.broken in faults[beginning]:
        seen["failing"].append(listed(line, folder))
    if beginning == "gh issue":
        StandIn.broken, StandIn.found = "\0", [*range(1200, 0, -1)]
        seen["failing"].append(listed(line, folder))
    return seen


if __name__ == "__main__":
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "it needs loopback only"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    tracker, home = sys.argv[1], Path(sys.argv[2])
    print(json.dumps(gitea(home) if tracker == "gitea" else stood_in(tracker, home)))
