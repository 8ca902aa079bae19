//! Buckets on S3, Google Cloud Storage, Azure Blob Storage and local directories.
