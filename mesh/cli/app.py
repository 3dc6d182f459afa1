"""The command line with every verb loaded, for what inspects or embeds it.

`mesh` itself loads only the verb that it runs: see `mesh.cli.commands`.
"""

from mesh.cli.commands import PROGRAM, typer_of
from mesh.cli.verbs import MESH

app = typer_of(PROGRAM, MESH)
