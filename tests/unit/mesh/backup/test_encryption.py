"""Backups that are encrypted to age recipients: keys as people save them, and what needs no key."""

import json
import shutil
import subprocess
import sys
import zlib

import msgspec
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from mesh.archive.stores import Folder
from mesh.backup import format as layout
from mesh.backup.encryption import Identities, Recipients
from mesh.backup.format import BackupDamaged, BackupError, Part
from mesh.backup.pruning import prune
from mesh.backup.reader import Backup, open_backup
from mesh.backup.verifying import verify
from protocols.errors import ConfigurationError
from protocols.partitions.storage.store import Row
from tests.support.cli.verbs import USAGE, Said
from tests.support.storage.backup_files import ROWS, begun, new_key, written


@pytest.fixture
def mesh(monkeypatch, capsys, tmp_path):
    return Said(monkeypatch, capsys, tmp_path)


def rows_with(folder, *keys):
    return list(open_backup(str(folder), identities=Identities.read(keys)).rows(0))


def test_each_recipient_opens_it_and_nobody_else(tmp_path):
    anna, bert, carl = (tmp_path / name for name in ("anna", "bert", "carl"))
    public = [new_key(anna), new_key(bert)]
    new_key(carl)
    written(tmp_path, recipients=Recipients.read(public))
    assert rows_with(tmp_path, anna) == rows_with(tmp_path, carl, bert) == ROWS
    with pytest.raises(BackupError, match=f"is encrypted.*--identity.*{public[0]} or {public[1]}"):
        rows_with(tmp_path)
    with pytest.raises(BackupError, match="not encrypted to the key that was given") as wrong:
        rows_with(tmp_path, carl)
    assert not isinstance(wrong.value, BackupDamaged), "nobody may be told to discard it"


def test_only_an_encrypted_backup_has_the_format_that_earlier_releases_refuse(tmp_path):
    recipients = Recipients.read([new_key(tmp_path / "key")])
    backups = written(tmp_path), written(tmp_path, 1, recipients=recipients)
    files = [tmp_path / layout.manifest_name(each.backup) for each in backups]
    assert [json.loads(file.read_text())["format"] for file in files] == [1, 2]


def test_listing_verifying_and_pruning_need_no_key_and_say_what_they_checked(tmp_path, mesh):
    recipients = Recipients.read([new_key(tmp_path / "key")])
    old, new = (written(tmp_path / "b", hour, recipients=recipients) for hour in (0, 1))
    assert prune(Folder(tmp_path / "b"), new, 1) == [old.backup]

    def checked(*words):
        status, out = mesh("backup", "b", *words, "--json")
        assert (status, json.loads(out)["recipients"]) == (0, recipients.names)
        return json.loads(out)["checked"]

    assert checked("--list") == "manifest"
    assert checked("--verify") == "hashes"
    assert checked("--verify", "--identity", "key") == "contents"
    assert "contents were not checked" in mesh("backup", "b", "--verify")[1]
    assert "only the manifests were read" in mesh("backup", "b", "--list")[1]
    for part in (tmp_path / "b" / "data").iterdir():
        good = part.read_bytes()
        part.write_bytes(good[:-1] + bytes([good[-1] ^ 1]))
        status, out = mesh("backup", "b", "--verify")
        assert (status, f"{part.name} has a wrong hash" in out) == (1, True)
        part.write_bytes(good)


def test_a_changed_byte_is_noticed_even_if_the_manifest_was_made_to_fit(tmp_path):
    recipients = Recipients.read([new_key(tmp_path / "key")])
    writer, manifest = begun(tmp_path, recipients=recipients)
    file = tmp_path / layout.part_name(manifest.backup, 0)
    file.write_bytes(bad := file.read_bytes()[:-1])
    manifest.sections["partition/0"] = [Part(0, len(bad), len(ROWS), layout.digest_of(bad))]
    writer.finish(manifest)
    with pytest.raises(BackupDamaged, match="does not decode"):
        rows_with(tmp_path, tmp_path / "key")


def test_a_single_use_key_checks_the_contents_and_is_not_listed(tmp_path):
    public = new_key(tmp_path / "key")
    recipients, own = Recipients.read([public]).with_single_use_key()
    manifest = written(tmp_path, recipients=recipients)
    backup = Backup(Folder(tmp_path), manifest.backup, own)
    verify(backup)
    assert (backup.is_locked, manifest.recipients) == (False, [public])
    assert rows_with(tmp_path, tmp_path / "key") == ROWS


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_key_files_may_have_comments_and_come_from_windows(tmp_path, encoding):
    key, team = tmp_path / "key", tmp_path / "team"
    team.write_bytes(f"# the team\r\n\r\n {new_key(key)} \r\n".encode(encoding))
    key.write_bytes(key.read_text().replace("\n", "\r\n").encode(encoding))
    written(tmp_path, recipients=Recipients.read([], [team]))
    assert rows_with(tmp_path, key) == ROWS


def test_an_ssh_key_works_and_its_comment_stays_out_of_the_manifest(tmp_path):
    key, forms = Ed25519PrivateKey.generate(), serialization
    public = key.public_key().public_bytes(forms.Encoding.OpenSSH, forms.PublicFormat.OpenSSH)
    secret = forms.Encoding.PEM, forms.PrivateFormat.OpenSSH, forms.NoEncryption()
    (tmp_path / "key").write_bytes(key.private_bytes(*secret))
    manifest = written(tmp_path, recipients=Recipients.read([f"{public.decode()} me@laptop"]))
    assert (manifest.recipients, rows_with(tmp_path, tmp_path / "key")) == ([public.decode()], ROWS)


def test_a_mistaken_key_is_refused_and_never_quoted(tmp_path, mesh):
    public = new_key(tmp_path / "key")
    secret = (tmp_path / "key").read_text().split()[-1]
    files = {"empty": "# none\n", "public": public, "locked": "age-encryption.org/v1\n"}
    for name, text in (files | {"cut": secret[:-1], "large": " " * 2**20 + secret}).items():
        (tmp_path / name).write_text(text)
    for words, finding in [
        (["--recipient", secret], "recipient 1 is a secret key"),
        (["--recipient", public, "--recipient", public[:-1]], "recipient 2 is not a public key"),
        (["--recipient", ""], "is not a public key"),
        (["--recipients-file", "key"], "line 2 of key is a secret key"),
        (["--recipients-file", "empty"], "has no key"),
        (["--recipients-file", "absent"], "No such file"),
        (["--identity", "key"], "needs only the public key"),
        (["--verify", "--recipient", public], "for a new backup"),
        (["--verify", "--identity", secret], "not the key itself"),
        (["--verify", "--identity", "public"], "is not a secret key"),
        (["--verify", "--identity", "cut"], "is not a secret key"),
        (["--verify", "--identity", "locked"], "age --decrypt"),
        (["--verify", "--identity", "large"], "larger than the limit"),
    ]:
        status, out = mesh("backup", "b", *words)
        assert (status, finding in out, secret[20:40] in out) == (USAGE, True, False), out


def test_without_the_extra_the_error_names_it_and_hashes_are_still_checked(tmp_path, monkeypatch):
    public = new_key(tmp_path / "key")
    written(tmp_path, recipients=Recipients.read([public]))
    monkeypatch.setitem(sys.modules, "pyrage", None)
    verify(open_backup(str(tmp_path)))
    with pytest.raises(ConfigurationError, match=r"stigmesh\[encryption\]"):
        Recipients.read([public])


@pytest.mark.skipif(not shutil.which("age"), reason="it needs the program age: apt install age")
def test_the_program_age_makes_the_key_and_opens_every_part(tmp_path):
    def run(*words):
        return subprocess.run(words, cwd=tmp_path, capture_output=True, check=True).stdout

    run("age-keygen", "-o", "key")
    recipients, _ = Recipients.read([run("age-keygen", "-y", "key").decode()]).with_single_use_key()
    manifest = written(tmp_path, recipients=recipients)
    backup = open_backup(str(tmp_path), identities=Identities.read([tmp_path / "key"]))
    for section, parts in manifest.sections.items():
        names = [layout.part_name(manifest.backup, part.number) for part in parts]
        plain = [zlib.decompress(run("age", "-d", "-i", "key", name)) for name in names]
        rows = [row for each in plain for row in msgspec.msgpack.decode(each, type=list[Row])]
        assert rows == list(backup.section(section))
