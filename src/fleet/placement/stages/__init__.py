"""One module per stage, named after it. `fleet.placement.stage` finds them."""
