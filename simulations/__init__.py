"""A deterministic simulator that runs many peers' production code in virtual time, with faults.

The simulator has two layers, and import contracts keep them in order. The lower layer contains the
world, faults, scenarios and checkers, and knows only the core and the protocols. The upper layer
contains the executor, the handlers, and the code that uses them for single simulations, sweeps and
mutation tests. `mesh.testing` builds on the lower layer and the executor, and the simulator never
imports it.
"""

from pkgutil import extend_path

# Python would hide a project's folder of this name. Define nothing here: see `shared_names.py`.
__path__ = extend_path(__path__, __name__)
