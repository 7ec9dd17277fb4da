"""What the operator of an upgraded fleet must do. Each module finds the steps of one subject in the migrated ledger."""
