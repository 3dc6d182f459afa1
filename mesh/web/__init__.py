"""The web UI of `mesh ui`, which is built with NiceGUI and installed with the extra ``ui``.

`app` has the routes, `guard` says who is let in, and `viewer` is one open tab with its connection
to the mesh. Each view is a module of `views`, made of `widgets` and `forms`. `timeline`, `fields`,
`map_picture`, `crews`, `excerpts` and `wording` compute what is shown, and need no browser.

Four rules hold in every view. A person's input arrives unchanged (`fields`, `notation`,
`board_edits`). A risk is stated before its confirmation (`forms.confirm_risks`). Missing data is
not shown as fine or empty (`gaps`). A value does not look like another (`wording.literal`).

Text that users wrote reaches the browser as data only: as the text of an element, or in the rows
that the templates in `assets` print.
"""

import warnings

# NiceGUI passes options that FastAPI has deprecated, and a user of `mesh ui` cannot change that.
warnings.filterwarnings("ignore", r"The `\w+_url` parameter is deprecated", module=r"nicegui\.")
