"""The mesh's protocols: pure state machines that know nothing of sockets, disks or clocks.

A subpackage is either a protocol, which is independent of the others, or a feature that is built on
the task engine. `machine.py` is the interface that all protocols implement, `effects.py` what they
may ask for, and `features` lists the features.
"""

from pkgutil import extend_path

# Python would hide a project's folder of this name. Define nothing here: see `shared_names.py`.
__path__ = extend_path(__path__, __name__)
