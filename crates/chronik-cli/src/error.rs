//! How a command ends.

use std::io;

use chronik_admin::AdminError;
use thiserror::Error;

/// How a command ended that has done its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// All is done, or all is well.
    Done,
    /// The question was whether all is well, and it is not.
    NotWell,
}

impl Exit {
    /// [`Exit::Done`] where all is well.
    pub(crate) const fn well(is_well: bool) -> Self {
        if is_well { Self::Done } else { Self::NotWell }
    }

    /// What a shell sees.
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::NotWell => 10,
        }
    }
}

/// Why a command did not do its work.
#[derive(Debug, Error)]
pub(crate) enum CliError {
    /// The arguments make no sense.
    #[error("{0}")]
    Usage(String),
    /// The cluster did not answer.
    #[error("{source}{}", origin.as_ref().map(|origin| format!(" (the address is from {origin})")).unwrap_or_default())]
    Silent {
        /// Who gave the address, where that is in question.
        origin: Option<String>,
        /// What went wrong.
        #[source]
        source: AdminError,
    },
    /// The cluster answered, and said no.
    #[error(transparent)]
    Refused(AdminError),
    /// A file cannot be read.
    #[error("cannot read {path}: {source}")]
    File {
        /// The file.
        path: String,
        /// What the operating system says.
        #[source]
        source: io::Error,
    },
    /// Nothing can be written any more.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

impl CliError {
    /// What a command about a topic ends with that does not exist.
    pub(crate) fn no_topic(name: &str) -> Self {
        Self::Refused(AdminError::no_topic(name))
    }

    /// What a shell sees. A reader that has seen enough, as `head` does, is a good end.
    pub(crate) fn code(&self) -> u8 {
        match self {
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
            Self::Refused(_) | Self::Output(_) => 1,
            Self::Usage(_) | Self::File { .. } => 2,
            Self::Silent { .. } => 3,
        }
    }
}
