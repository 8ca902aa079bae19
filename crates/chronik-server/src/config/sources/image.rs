//! The defaults inside Chronik's container image, which also has the volumes and mounted files of Kafka's images.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use chronik_client::FileReader;
use chronik_config::SettingDef;

use super::volumes::{OWN_DATA_DIR, choose_data_dir, holds_data};
use super::{Environment, InitialTopic, bitnami};
use crate::config::load::{Origin, Values};
use crate::config::peers::is_loopback;

/// The directory for mounted configuration files in apache/kafka.
const APACHE_CONFIG_DIR: &str = "/mnt/shared/config";

/// The conventions of the images that no setting represents.
#[derive(Clone, Default)]
pub(in crate::config) struct ImageSettings {
    /// The addresses from which clients on the container's host connect, if they are given `localhost`.
    pub(in crate::config) host_addresses: Vec<IpAddr>,
    /// The topics to create at each start.
    pub(in crate::config) topics: Vec<InitialTopic>,
    /// Whether the variables are for an image whose offsets topic has one replica by default.
    pub(in crate::config) defaults_to_one_replica: bool,
}

/// Whether a file exists, even if it cannot be read.
pub(super) fn exists(path: &Path, read: FileReader<'_>) -> bool {
    !read(path).is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}

/// The mounted `server.properties`, if there is one, and the description of its source.
pub(super) fn mounted_properties(
    environment: &Environment,
    read: FileReader<'_>,
) -> Option<(PathBuf, &'static str)> {
    if !environment.is_in_image() {
        return None;
    }
    let dirs = std::iter::once(PathBuf::from(APACHE_CONFIG_DIR)).chain(bitnami::config_dirs(environment));
    let found = dirs.map(|dir| dir.join("server.properties")).find(|path| exists(path, read));
    found.map(|path| (path, "mounted in the container"))
}

/// Chooses the data directory and the HTTP address.
pub(super) fn apply_defaults(values: &mut Values, read: FileReader<'_>) {
    let text = |values: &Values, name: &str| {
        SettingDef::find(name).and_then(|spec| values.text(spec)).map(str::to_owned)
    };
    // The health check connects to localhost, whichever host the main listener names.
    let bind = values.written("bind");
    if bind.name == "listeners"
        && !matches!(bind.origin, Origin::Environment | Origin::Flag)
        && text(values, "bind").is_some_and(|host| !is_loopback(&host))
    {
        values.choose("http.bind", "::".to_owned());
    }

    let written = values.written("data.dir");
    if written.origin == Origin::Default {
        choose_data_dir(values, read);
    } else if !matches!(written.origin, Origin::Environment | Origin::Flag | Origin::Override)
        && text(values, "data.dir").is_none_or(|dir| !holds_data(&dir, read))
        && holds_data(OWN_DATA_DIR, read)
    {
        // Earlier images set `CHRONIK_DATA_DIR`, which overrode files and Kafka's variables.
        values.warn(format!(
            "{written} is ignored, because this node's data is in {OWN_DATA_DIR}; to change that, stop the node and \
             move the data"
        ));
        values.set_effective("data.dir", OWN_DATA_DIR.to_owned());
    }
}
