"""A crew and its team work for a week against a real Gitea. Only three shell lines know that forge.

Usage: unshare -rnp --fork … python -m tests.system.processes.crew.forge_week GITEA FOLDER
"""

import base64
import contextlib
import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import time
import tomllib
import urllib.request
from collections import Counter
from pathlib import Path

from tests.support.crews.project import Project, until
from tests.support.pages import blocks
from tests.support.paths import ROOT

LOGIN, ADDRESS, OUTAGE_S = "ann:only-for-this-test", "127.0.0.1:3000", 60
API = f"http://{ADDRESS}/api/v1"
SHOP = "/repos/ann/shop"
CALL = f"""api() {{ path=$1; shift
curl -fsS -u {LOGIN} -H 'Content-Type: application/json' "{API}{SHOP}/$path" "$@"; }}
"""
PUBLISH = f"""{CALL}pulls=$(api "pulls?state=open") || exit
printf %s "$pulls" | jq -e 'any(.head.ref == env.MESH_BRANCH)' > /dev/null ||
jq '{{title, head: env.MESH_BRANCH, base: "main", body: "Closes #\\(.item)"}}' | api pulls -d @-"""
NOTIFY = f"""{CALL}case $MESH_ITEM in ""|_base) exit ;; esac
jq '{{body: .note}}' | api "issues/$MESH_ITEM/comments" -d @-"""
CODER = """prompt=$(cat); ls > "$NOTES/saw-$MESH_ITEM"
case $prompt in
    *Slowly*) until [ -e "$NOTES/go-$MESH_ITEM" ]; do sleep 0.2; done ;;
esac
case $prompt in
    *"Green."*) ;;
    *"Some tea"*) echo '{"said": "BLOCKED: Which tea?", "usd": 0.5}'; exit ;;
esac
echo work >> "$MESH_ITEM.txt"; echo '{"said": "DONE", "usd": 0.5}'"""
SETTINGS = f"""I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = 127.0.0.1
ROOT_URL = http://{ADDRESS}/
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
[cron.update_checker]
ENABLED = false
[indexer]
ISSUE_INDEXER_TYPE = db
[log]
LEVEL = Warn
"""


def documented(text):
    """Return the manual's line for a tracker, given a text that only this one has."""
    found = [it.text for it in blocks(ROOT / "docs/reference/crew.md") if it.language == "toml"]
    [line] = [tomllib.loads(it)["refresh"] for it in found if text in it]
    return line


def gitea_line(home, repository):
    """Return that for Gitea, with a login in a home."""
    (home / ".netrc").write_text(
        "machine 127.0.0.1 login {} password {}\n".format(*LOGIN.split(":"))
    )
    line = documented("gitea").replace("https://gitea.example.org/api/v1", API)
    return f"export HOME={shlex.quote(str(home))}\n{line.replace('OWNER/REPO', repository)}"


class Forge:
    def __init__(self, program, folder, settings=""):
        folder.mkdir()
        (folder / "app.ini").write_text(SETTINGS + settings)
        self._words = [program, "--work-path", str(folder), "--config", str(folder / "app.ini")]
        self._env = {"HOME": str(folder), "PATH": os.environ["PATH"], "USER": "root"}
        name, password = LOGIN.split(":")
        user = f"--username={name} --password={password} --email=ann@example.org"
        for words in ("migrate", f"admin user create {user} --must-change-password=false"):
            subprocess.run([*self._words, *words.split()], env=self._env, stdout=2, check=True)
        self.start()

    def start(self):
        self.process = subprocess.Popen([*self._words, "web"], env=self._env, stdout=2)
        self.patiently("GET", "/version")

    def stop(self):
        self.process.kill()
        self.process.wait()

    def call(self, method, path, **body):
        login = base64.b64encode(LOGIN.encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(API + path, data, headers, method=method)
        with urllib.request.urlopen(request) as response:
            return json.loads(response.read() or "null")

    def patiently(self, method, path, **body):
        """Call until it works. Gitea refuses a merge while it is checking the pull request."""

        def works():
            with contextlib.suppress(OSError):
                return [self.call(method, path, **body)]
            return time.sleep(1)

        return until(works, path)[0]

    def issue(self, title, body="", labels=(1,)):
        made = self.call("POST", f"{SHOP}/issues", title=title, body=body, labels=labels)
        return str(made["number"])

    def comments(self, issue):
        return [it["body"] for it in self.call("GET", f"{SHOP}/issues/{issue}/comments")]

    def pulls(self):
        """Return the issue and the number of each pull request, the oldest first."""
        rows = sorted(self.call("GET", f"{SHOP}/pulls?state=all"), key=lambda it: it["number"])
        return [(it["body"].removeprefix("Closes #"), it["number"]) for it in rows]

    def pull(self, issue):
        return until(lambda: time.sleep(1) or dict(self.pulls()).get(issue), f"a pull for {issue}")

    def messages(self, issue):
        rows = self.call("GET", f"{SHOP}/pulls/{self.pull(issue)}/commits")
        return [it["commit"]["message"] for it in reversed(rows)]

    def squash(self, issue):
        """Merge with the commits' messages, and return the commit."""
        path, text = f"{SHOP}/pulls/{self.pull(issue)}", "\n".join(self.messages(issue))
        self.patiently(
            "POST", f"{path}/merge", Do="squash", MergeMessageField=text,
            delete_branch_after_merge=True,
        )  # fmt: skip
        return self.call("GET", path)["merge_commit_sha"]


def week(forge, shop, person):
    coder = {"command": CODER, "result": "said", "cost": "usd", "reserve": 1, "slots": 3}
    refresh = gitea_line(shop.home, "ann/shop")
    shop.configure(
        {"ann": coder}, branch="origin/crew", separate=True, refresh=refresh, publish=PUBLISH,
        notify=NOTIFY,
    )  # fmt: skip
    words = ("run", "issues.json", "--watch", "--json")

    print("Monday", flush=True)
    prices = forge.issue("Prices", "Depends on #2")
    menu, tea = forge.issue("Menu"), forge.issue("Tea", "Some tea.")
    closed = forge.issue("Coffee", "Slowly.")
    forge.issue("Unlabelled", labels=())
    run = shop.start(*words)
    until(lambda: ("ann", closed) in shop.attempts, "the attempt at the issue to close")
    forge.call("PATCH", f"{SHOP}/issues/{closed}", state="closed")
    added = forge.issue("Hours", "Slowly.")
    forge.pull(prices)
    assert [issue for issue, _ in forge.pulls()] == [menu, prices]

    print("Tuesday", flush=True)
    until(lambda: time.sleep(1) or forge.comments(tea), "the question")
    shop.revise(tea, "Green.")
    review = {"event": "COMMENT", "body": "Sort it."}
    forge.call("POST", f"{SHOP}/pulls/{forge.pull(menu)}/reviews", **review)
    shop.revise(menu, review["body"])
    until(lambda: time.sleep(1) or len(forge.messages(menu)) == 2, "the commit for the feedback")
    assert ["Mesh-Order" in it for it in forge.messages(menu)] == [False, True]
    forge.pull(tea)
    until(lambda: ("ann", added) in shop.attempts, "the attempt at the new issue")
    (shop.notes / f"go-{closed}").touch()
    run.until(closed, "cancelled")

    print("Wednesday", flush=True)
    forge.squash(menu)
    unwanted = forge.squash(tea)
    person.git("pull", "-q")
    person.git("revert", "--no-edit", unwanted)
    pushed = person.commit("Go on", {"theirs": "x"})
    person.git("push", "-q")
    later = forge.issue("Receipts", f"Depends on #{menu}\n\nDepends on #{tea}")
    forge.pull(later)

    print("Thursday", flush=True)
    forge.stop()
    back = time.monotonic() + OUTAGE_S
    (shop.notes / f"go-{added}").touch()
    until(lambda: "does not answer" in run.items[added]["note"], "the finished work to wait")
    run.process.kill()
    run.process.wait()
    run = shop.start(*words)
    until(lambda: "the crew waits" in run.stderr, "the next run to wait")
    time.sleep(max(0, back - time.monotonic()))
    forge.start()
    forge.pull(added)
    run.until(added, "landed")
    run.process.send_signal(signal.SIGINT)
    bill = run.ends().events[-1]["bill"]

    person.git("fetch", "-q")
    for issue in (later, added):
        assert person.git("rev-parse", f"origin/crew-{issue}^") == pushed
    assert (shop.notes / f"saw-{later}").read_text().split() == [
        f"{menu}.txt",
        "README.md",
        "theirs",
    ]
    assert f"{tea}.txt" not in person.git("ls-tree", f"origin/crew-{later}")
    assert sorted(issue for issue, _ in forge.pulls()) == sorted([menu, prices, tea, added, later])
    # The crew may see the revert before it sees that the issue is closed.
    question, *further = forge.comments(tea)
    assert question == "its agent cannot go on: Which tea?"
    assert ["reverted" in it for it in further] in ([], [True]), further
    paid = Counter(item for _, item in shop.attempts)
    assert paid == Counter([menu, menu, prices, tea, tea, closed, added, later]), paid
    assert bill["usd"] == 0.5 * paid.total(), bill
    print("Friday")


def main(program, folder):
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "it needs loopback only"
    for name in [it for it in os.environ if it.lower().endswith("_proxy")]:
        del os.environ[name]
    forge = Forge(program, folder / "gitea")
    forge.call("POST", "/user/repos", name="shop", auto_init=True, default_branch="main")
    forge.call("POST", f"{SHOP}/labels", name="ready", color="#00aa00")
    url = f"http://{LOGIN}@{ADDRESS}/ann/shop.git"
    with Project(folder / "crew", url) as shop, Project(folder / "person", url) as person:
        try:
            week(forge, shop, person)
        except Exception:
            print(*(run.stdout + run.stderr for run in shop.started), sep="\n")
            raise


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
