//! This crate's signatures expose types of `chronik-metadata` and `chronik-disk`, so their released names must keep
//! compiling.
#![expect(deprecated, reason = "the test uses the former names")]

use chronik_disk::{Disk, DiskFile};
use chronik_metadata::{Application, CommandBatch, Known, MetadataImage, RequestId};

#[test]
fn released_names_of_exposed_types_still_compile() {
    let _: fn(&MetadataImage, _, _, &CommandBatch) -> Result<Application, _> = MetadataImage::apply;
    let _: fn(&MetadataImage, RequestId) -> Known = MetadataImage::known_request;
    let _: fn(&dyn Disk, _) -> _ = |disk, path| disk.remove_file_if_there(path);
    let _: fn(&dyn DiskFile) = |file| file.forget(0, 0);
    assert_eq!(CommandBatch::new(Vec::new()).answered_below, 0);
}
