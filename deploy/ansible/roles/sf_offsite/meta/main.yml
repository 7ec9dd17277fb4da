---
dependencies: [sf_defaults]
