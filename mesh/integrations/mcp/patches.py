"""Makes the MCP SDK quicker to import, because some hosts give a server only five seconds.

The SDK has no public way to import only its low-level server. Its packages import the client and
the high-level server too, and pydantic builds validators for over 500 messages, of which a server
uses a dozen. Nothing here removes anything: each part is still loaded when it is first used. So a
release of the SDK that is laid out differently may start slowly, but works.
"""

import contextlib
import gc
import sys
from collections.abc import Iterator
from importlib.util import find_spec, module_from_spec
from typing import Any

DEFERRED_PACKAGES = ("mcp", "mcp.server")


@contextlib.contextmanager
def importing_quickly(*, serves_http: bool) -> Iterator[None]:
    """Put off most of the SDK's work while it is imported in this block, on the only thread."""
    with contextlib.ExitStack() as undo:
        gc.disable()
        undo.callback(gc.enable)
        undo.callback(gc.freeze)
        for package in DEFERRED_PACKAGES:
            _defer(package)
        from pydantic import BaseModel, TypeAdapter

        # Models inherit this setting when they are defined, so later ones do not get it.
        config: Any = BaseModel.model_config
        config["defer_build"] = True
        undo.callback(config.pop, "defer_build")
        # An adapter has a setting for this too, but the SDK does not pass it.
        if (is_deferred := vars(TypeAdapter).get("_defer_build")) is not None:
            setattr(TypeAdapter, "_defer_build", True)  # noqa: B010
            undo.callback(setattr, TypeAdapter, "_defer_build", is_deferred)
        if not serves_http and "uvicorn" not in sys.modules:
            # sse-starlette imports it only to notice its shutdown, and does without it.
            sys.modules["uvicorn"] = None  # type: ignore[assignment]
            undo.callback(sys.modules.pop, "uvicorn")
        yield


def _defer(package: str) -> None:
    """Import a package without running its ``__init__`` until one of that file's names is used."""
    if package in sys.modules or (spec := find_spec(package)) is None:
        return
    module = sys.modules[package] = module_from_spec(spec)

    def load(name: str) -> Any:
        if name.startswith("__") or find_spec(f"{package}.{name}") is not None:
            raise AttributeError(name)  # `from package import name` then imports that module.
        del vars(module)["__getattr__"]
        assert spec.loader is not None, "a package that was found has a loader"
        spec.loader.exec_module(module)
        return getattr(module, name)

    vars(module)["__getattr__"] = load
    parent, _, child = package.rpartition(".")
    if parent:
        setattr(sys.modules[parent], child, module)
