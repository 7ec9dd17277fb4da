"""The provider for Terraform and OpenTofu. All modules but `installation` need the extra `terraform`."""
