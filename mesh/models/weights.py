"""Finds the GGUF file of a model: on disk or on the hub, as it is or converted once."""

import io
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from mesh.definitions.quantities import size_text
from mesh.models.errors import NoModel

Tell = Callable[[str], None]

PREFERRED = ("q4_k_m", "q8_0")
"""The quantisations that are taken, where there are several and none was named."""
DESCRIPTIONS = ("config.json", "tokenizer.json", "tokenizer_config.json", "chat_template.jinja")
_SHARD = re.compile(r"-\d{5}-of-\d{5}(?=\.gguf$)")


def gguf_of(source: str, kept: Path, tell: Tell) -> Path:
    """Returns a model's GGUF file, downloading or converting the model on first use.

    Once the file exists, the Hugging Face hub is not contacted again.

    Args:
        source: An absolute path, or ``owner/name[:quantisation]`` on the hub.
        kept: The path at which to store a converted model, or a link to a downloaded one.
        tell: A function that is called with progress messages.
    """
    if kept.exists():
        return kept.readlink() if kept.is_symlink() else kept
    path = Path(source)
    if not path.is_absolute():
        path = _download(source, tell).absolute()
    elif path.is_dir() and (files := choose([file.name for file in path.iterdir()], source)):
        path /= files[0]
    kept.unlink(missing_ok=True)  # a link to what was deleted
    if path.is_file():
        kept.symlink_to(path)
        return path

    from mesh.models.conversion import check, convert

    check(path, source)
    tell(f"converting {source}, which is only needed once")
    convert(path, kept.with_suffix(".part"))
    return kept.with_suffix(".part").replace(kept)


def choose(names: Sequence[str], source: str, wanted: str = "") -> list[str]:
    """Picks the GGUF file, or its shards, from the file names of a model.

    It returns an empty list if the model has only safetensors, which must be converted.
    """
    models: dict[str, list[str]] = {}
    for name in sorted(names):
        if name.endswith(".gguf") and "mmproj" not in name:
            models.setdefault(_SHARD.sub("", name), []).append(name)
    if not models:
        if wanted or not any(name.endswith(".safetensors") for name in names):
            raise NoModel(f"{source} has no GGUF file{'' if wanted else ' and no safetensors'}")
        return []
    for ending in [wanted.lower().removesuffix(".gguf")] if wanted else PREFERRED:
        for name, files in models.items():
            if re.search(rf"(^|[-._/]){re.escape(ending)}\.gguf$", name.lower()):
                return files
    if len(models) == 1 and not wanted:
        return models.popitem()[1]
    raise NoModel(
        f"{source} does not identify one model file. Name one of these, as FOLDER/FILE or "
        f"OWNER/NAME:FILE: {', '.join(models)}"
    )


def _download(source: str, tell: Tell) -> Path:
    """The GGUF file, or the folder of safetensors, in the hub client's own cache."""
    from huggingface_hub import hf_hub_download, list_repo_files

    from mesh.models.conversion import check

    repository, _, wanted = source.partition(":")

    def fetch(files: Sequence[str], tell: Tell) -> Path:
        paths = [
            hf_hub_download(repository, file, tqdm_class=_progress(f"{repository}/{file}", tell))
            for file in files
        ]
        return Path(paths[0])

    tell(f"looking for {source} on the hub")
    try:
        names = list_repo_files(repository)
        if files := choose(names, source, wanted):
            return fetch(files, tell)
        described = [name for name in DESCRIPTIONS if name in names or name == "config.json"]
        check(fetch(described, lambda _: None).parent, source)
        weights = [name for name in names if name.endswith(".safetensors") and "/" not in name]
        return fetch(weights, tell).parent
    except NoModel:
        raise
    except Exception as error:  # those of the hub, of its HTTP client and of the disk
        reason = str(error).strip().partition("\n")[0]
        raise NoModel(
            f"{source} is no file or folder, and cannot be downloaded from the hub ({reason}). "
            "Check the name and the network; a gated model needs HF_TOKEN"
        ) from error


def _progress(name: str, tell: Tell) -> Any:
    """A class of progress bars that tell each tenth."""
    from huggingface_hub.utils.tqdm import tqdm

    class Progress(tqdm):
        def __init__(self, **how: Any) -> None:
            how.pop("name", None)
            super(tqdm, self).__init__(**{**how, "file": io.StringIO(), "disable": False})

        def display(self, *_: Any, **__: Any) -> None:
            if self.total:
                percent = 10 * int(10 * self.n / self.total)
                tell(f"downloading {name}: {percent}% of {size_text(self.total)}")

    return Progress
