//! Iceberg's metadata files.
