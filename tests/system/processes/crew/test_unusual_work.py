"""Work that an ordinary commit would lose or spoil: ignored source, secrets and submodules."""

import pytest

from tests.support.processes.commands import git, repository, sh
from tests.support.processes.sandboxes import needs_sandbox

pytestmark = pytest.mark.slow


def test_ignored_source_waits_for_a_person_and_products_hold_nothing_up(shop):
    script = """mkdir -p node_modules/a dist; touch node_modules/a/index.js dist/main.js $MESH_ITEM
    if [ $MESH_ITEM = source ]; then mkdir -p web/lib; echo 1 > web/lib/money.js; fi"""
    shop.commit("Ignore", {".gitignore": "lib/\ndist/\nnode_modules/\n"})
    shop.configure({"ann": script})
    shop.backlog("Source", "Products")

    note = shop.run().ends(1).items["source"]["note"]

    assert (note, shop.landed()) == (
        "it adds files that git ignores: web/lib/money.js",
        ["products"],
    )
    shop.show("source")
    shop.revise("source", "--accept")
    shop.run().ends()
    files = shop.git("diff", "--name-only", "main", "crew/backlog").split()
    assert (files, len(shop.attempts)) == (["products", "source", "web/lib/money.js"], 2)


def test_an_address_from_a_copied_file_lands_and_a_placeholder_cannot_be_accepted(shop):
    shop.commit("Ignore", {".gitignore": ".env"})
    shop.write({".env": "ADDRESS=http://localhost:3000\nKEY=made-up-0123456789abcdef\n"})
    shop.configure({"ann": "grep -i ^$MESH_ITEM .env > $MESH_ITEM"}, copy=".env", rounds=1)
    shop.backlog("Address", "Key")

    shop.run().ends(1)

    assert shop.git("show", "crew/backlog:address") == "ADDRESS=http://localhost:3000"
    assert "a removed secret in key" in shop.revise("key", "--accept", status=2).stderr


@needs_sandbox
def test_an_item_moves_a_submodule_but_not_to_a_commit_that_only_its_clone_has(shop):
    lib = repository(shop.home / "lib")
    shop.git("-c", "protocol.file.allow=always", "submodule", "add", "-q", "../lib", "vendor")
    shop.git("commit", "-qm", "Vendor")
    sh(lib, "echo newer > old; git -c user.name=Me -c user.email=me@example.org commit -qam Newer")
    script = """cd vendor; git checkout -q origin/main
    if [ $MESH_ITEM = patch ]; then echo patched > old
    git -c user.name=Ann -c user.email=ann@example.org commit -qam Patch; fi"""
    shop.configure(
        {"ann": script},
        setup="git -c protocol.file.allow=always submodule update -q --init",
        test=f'test ! -e {shop.top}/README && {{ test -z "$MESH_ITEM" || grep newer vendor/old; }}',
        sandbox={"read": [str(lib)], "write": [str(shop.notes)]},
    )
    shop.backlog("Move", "Patch")

    note = shop.run("--sandbox").ends(1).items["patch"]["note"]

    assert (shop.landed(), len(shop.attempts)) == (["move"], 2)
    assert shop.git("rev-parse", "crew/backlog:vendor") == git(lib, "rev-parse", "HEAD")
    assert "which its remote does not have" in note
    [kept] = shop.home.glob("state/stigmesh/clones/*/*/*/vendor")
    assert (str(kept.parent) in note, (kept / "old").read_text()) == (True, "patched\n")
