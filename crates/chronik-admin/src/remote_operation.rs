//! Starts a flush of remote storage or a reclaim of the bucket, and reads its result.

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::{
    AlterRemoteOperationRequest, DescribeRemoteOperationRequest, DescribeRemoteOperationResponse,
};
use chronik_types::ErrorCode;

use crate::error::{AdminError, reason};
use crate::layout::Layout;
use crate::released::{Route, Target};
use crate::snapshot::fenced;

/// An operation that the controller runs on the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteOperation {
    /// Uploads all records within this many milliseconds, and writes a checkpoint.
    Flush(i64),
    /// Continues with a bucket that the cluster no longer trusts.
    Reclaim,
}

impl RemoteOperation {
    /// The beginning of its errors.
    pub fn failure(self) -> String {
        if self == Self::Reclaim { "cannot reclaim the bucket" } else { "cannot flush remote storage" }.into()
    }

    /// Builds the error for a refusal.
    pub fn rejected(self, reason: &str) -> AdminError {
        AdminError::Rejected { operation: self.failure(), reason: reason.to_owned() }
    }

    /// Fails unless every active node knows the operation and has a bucket.
    pub fn check_support(self, client: &Client, deadline: Deadline) -> Result<(), AdminError> {
        let request = DescribeRemoteOperationRequest { is_reclaim: self == Self::Reclaim };
        for node in Layout::fetch(client, [""; 0], deadline)?.without(&fenced(client, deadline)).nodes {
            let response = Route { client, target: Target::Node(node.id), deadline }.send(&request)?;
            let problem = match response.error_code {
                0 if response.has_bucket => continue,
                0 => "is not a Chronik node with remote.storage.url (CHRONIK_REMOTE_STORAGE_URL)",
                code if code == ErrorCode::UnsupportedVersion.code() => {
                    "runs a release without this command; finish the upgrade"
                }
                code => return self.check(code, response.error_message.as_deref()),
            };
            return Err(self.rejected(&format!("node {} {problem}", node.id)));
        }
        Ok(())
    }

    /// Sends an action, such as [`chronik_remote::flush::START`], and the operation's id.
    pub fn alter(
        self,
        client: &Client,
        (action, id): (i8, i64),
        validate_only: bool,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        let (is_reclaim, wait_ms) =
            if let Self::Flush(wait_ms) = self { (false, wait_ms) } else { (true, 0) };
        let request = AlterRemoteOperationRequest { is_reclaim, action, id, wait_ms, validate_only };
        let response = Route { client, target: Target::Any, deadline }.send(&request)?;
        self.check(response.error_code, response.error_message.as_deref())
    }

    /// Returns the operation in progress and the latest result.
    pub fn describe(
        self,
        client: &Client,
        deadline: Deadline,
    ) -> Result<DescribeRemoteOperationResponse, AdminError> {
        let request = DescribeRemoteOperationRequest { is_reclaim: self == Self::Reclaim };
        let response = Route { client, target: Target::Any, deadline }.send(&request)?;
        self.check(response.error_code, response.error_message.as_deref()).map(|()| response)
    }

    fn check(self, code: i16, message: Option<&str>) -> Result<(), AdminError> {
        if code == 0 { Ok(()) } else { Err(self.rejected(&reason(code, message))) }
    }
}
