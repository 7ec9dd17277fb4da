"""Sphinx's settings for the manual. The source folder is the repository, so that links may leave docs/."""

import fleet

project = "fleet"
release = fleet.__version__
extensions = ["myst_parser", "sphinxcontrib.mermaid", "tools.site.contents"]

root_doc = "docs/README"
include_patterns = ["ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "docs/**.md", "tests/*/README.md"]
exclude_patterns = [".*", "build", "var"]
highlight_language = "none"
smartquotes = False  # it would turn the two hyphens of an option into a dash
suppress_warnings = ["misc.highlighting_failure"]  # Pygments does not know all of HCL

myst_heading_anchors = 4
myst_fence_as_directive = ["mermaid"]
mermaid_height = "auto"
mermaid_fullscreen = False

html_theme = "furo"
html_title = f"fleet {release}"
html_favicon = "../../src/fleet/web/icon.svg"
html_show_copyright = False
html_copy_source = False
