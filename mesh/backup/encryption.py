"""Encrypts the parts of a backup to `age` recipients, and decrypts them with identities.

A recipient is a public key, and an identity is its secret key. Each part is an ordinary `age` file
(https://age-encryption.org/v1). No error quotes a key that was given, because it may be a secret.

This needs the extra `encryption`, which is imported only when a key is given.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from mesh.local.parsing.texts import read_at_most, text_of
from protocols.errors import ConfigurationError

KEY_FILE_LIMIT = 1024 * 1024
_IDENTITY = "AGE-SECRET-KEY-"
_LOCKED = (b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED FILE")


class NoMatchingKey(Exception):
    """A file was encrypted to none of the identities."""


class Identities:
    """Secret keys, any of which may open a file."""

    def __init__(self, keys: Sequence[Any]) -> None:
        self._keys = list(keys)

    @classmethod
    def read(cls, files: Sequence[Path]) -> "Identities | None":
        """Read files of `age-keygen` and private keys of SSH. Return None if there are no files.

        Raises:
            ConfigurationError: A file cannot be read, or holds something else.
        """
        return cls([key for file in files for key in _identities_in(file)]) if files else None

    def decrypt(self, data: bytes) -> bytes:
        """Return the plain text of a file.

        Raises:
            NoMatchingKey: It is for other recipients.
            ValueError: It is damaged.
        """
        age = _age()
        try:
            return bytes(age.decrypt(data, self._keys))
        except age.DecryptError as error:
            if "No matching keys" in str(error):
                raise NoMatchingKey from None
            raise ValueError(str(error)) from None


class Recipients:
    """Public keys, each of whose owners can open a file.

    Attributes:
        names: The keys as text, without the comments of SSH.
    """

    def __init__(self, keys: dict[str, Any], unnamed: Sequence[Any] = ()) -> None:
        self.names = list(keys)
        self._named, self._keys = keys, [*keys.values(), *unnamed]

    @classmethod
    def read(cls, texts: Sequence[str], files: Sequence[Path] = ()) -> "Recipients | None":
        """Parse keys, and files with one on each line. Return None if there is neither.

        Raises:
            ConfigurationError: A file cannot be read, or something is not a public key.
        """
        placed = [(f"recipient {number}", text) for number, text in enumerate(texts, 1)]
        for file in files:
            placed += _keys_in(file, _text_in(file))
        return cls(dict(_recipient(*each) for each in placed)) if placed else None

    def with_single_use_key(self) -> "tuple[Recipients, Identities]":
        """Add a new key that is never stored, with which a writer can read its own files back."""
        key = _age().x25519.Identity.generate()
        return Recipients(self._named, [key.to_public()]), Identities([key])

    def encrypt(self, data: bytes) -> bytes:
        """Return an `age` file with this content."""
        return bytes(_age().encrypt(data, self._keys))


def _age() -> Any:
    try:
        import pyrage
    except ImportError:
        raise ConfigurationError(
            "encrypted backups need the extra `encryption`: pip install 'stigmesh[encryption]'"
        ) from None
    return pyrage


def _recipient(place: str, text: str) -> tuple[str, Any]:
    age, text = _age(), text.strip()
    if _IDENTITY in text.upper() or "PRIVATE KEY" in text:
        raise ConfigurationError(
            f"{place} is a secret key, which a host that takes backups does not need. Give its "
            "public key, which `age-keygen -y FILE` prints"
        )
    try:
        if text.startswith("ssh-"):
            return " ".join(text.split()[:2]), age.ssh.Recipient.from_str(text)
        return text, age.x25519.Recipient.from_str(text)
    except age.RecipientError:
        raise ConfigurationError(
            f"{place} is not a public key that backups can be encrypted to. Give a whole X25519 "
            "key (age1…) as `age-keygen` prints it, or one of the types ssh-ed25519 and ssh-rsa"
        ) from None


def _identities_in(file: Path) -> Iterator[Any]:
    age, text = _age(), _text_in(file)
    if text.lstrip().startswith("-----BEGIN"):
        try:
            yield age.ssh.Identity.from_buffer(text.encode())
        except age.IdentityError:
            raise ConfigurationError(
                f"{file} is not a private SSH key of the type ed25519 or RSA without a passphrase. "
                "`ssh-keygen -p -f COPY` removes the passphrase from a copy"
            ) from None
        return
    for place, line in _keys_in(file, text):
        try:
            yield age.x25519.Identity.from_str(line)
        except age.IdentityError:
            raise ConfigurationError(
                f"{place} is not a secret key ({_IDENTITY}1…). Give the file of `age-keygen`"
            ) from None


def _text_in(file: Path) -> str:
    if _IDENTITY in str(file).upper():
        raise ConfigurationError("give the path of the file with the key, and not the key itself")
    try:
        with file.open("rb") as opened:
            data = read_at_most(opened, KEY_FILE_LIMIT)
        if data.lstrip().startswith(_LOCKED):
            raise ValueError("it is encrypted itself. Pass it as <(age --decrypt FILE)")
        return text_of(data)
    except OSError as error:
        raise ConfigurationError(f"cannot read the keys in {file}: {error.strerror}") from None
    except ValueError as error:
        raise ConfigurationError(f"cannot read the keys in {file}: {error}") from None


def _keys_in(file: Path, text: str) -> list[tuple[str, str]]:
    """Return the place and the text of each line that is neither empty nor a comment."""
    lines = enumerate((line.strip() for line in text.splitlines()), 1)
    keys = [(f"line {at} of {file}", line) for at, line in lines if line and line[0] != "#"]
    if not keys:
        raise ConfigurationError(f"{file} has no key. Write one key on each line")
    return keys
