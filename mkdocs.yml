# `make docs` builds the manual as a site. Its navigation comes from docs/README.md.
site_name: stigmesh
site_dir: build/site
strict: true
use_directory_urls: false
hooks: [docs/tools/site_hooks.py]
exclude_docs: |
  /deploy/
  /examples/*
  !/examples/*.md
  /tools/*
  !/tools/site.css
not_in_nav: |
  /source/
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
theme:
  name: material
  font: false # The site loads nothing from other hosts.
  icon: { logo: material/hexagon-multiple }
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: black
      toggle: { icon: material/weather-night, name: Use dark colours }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: black
      toggle: { icon: material/weather-sunny, name: Use light colours }
extra_css: [tools/site.css]
plugins:
  - search:
      separator: '[\s\-.,:=()\[\]"`/]+'
markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists # The guarantees keep their numbers across headings.
  - toc:
      permalink: true
      # Headings get the same anchors as in the repository.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }
