"""Reports each source file of the project before it is imported, also if that then fails."""

import sys
import time
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec, SourceFileLoader
from types import CodeType, ModuleType

from mesh.agent.failures.project_files import is_project_file
from mesh.local.workers.dev_channel import Imported, checksum_of

FRESH_S = 2.0


class _Loader(SourceFileLoader):
    """Caches no bytecode of a fresh file, as Python would miss another save in the same second."""

    def get_code(self, fullname: str) -> CodeType | None:
        if time.time() - self.path_stats(self.path)["mtime"] > FRESH_S:
            return super().get_code(fullname)
        return self.source_to_code(self.get_data(self.path), self.path)


class ImportReporter:
    """An entry of `sys.meta_path` that passes on what the later entries find."""

    def __init__(self, send: Callable[[Imported], None]) -> None:
        self._send = send

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module as Python would."""
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)):
                if spec.has_location and spec.origin and is_project_file(spec.origin):
                    self._send(Imported(spec.origin, checksum_of(spec.origin)))
                    if type(spec.loader) is SourceFileLoader:
                        spec.loader = _Loader(name, spec.origin)
                return spec
        return None
