"""The mesh's protocols: pure state machines that know nothing of sockets, disks or clocks.

Each subpackage is one protocol, independent of the others; `machine.py` is the
interface that all of them implement, `effects.py` what they may ask for.
"""

from pkgutil import extend_path

# Python would hide a project's folder of this name. Define nothing here: see `shared_names.py`.
__path__ = extend_path(__path__, __name__)
