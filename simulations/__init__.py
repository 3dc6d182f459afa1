"""A deterministic simulator that runs many peers' production code in virtual time, with faults."""

from pkgutil import extend_path

# Python would hide a project's folder of this name. Define nothing here: see `mesh.shared_names`.
__path__ = extend_path(__path__, __name__)
