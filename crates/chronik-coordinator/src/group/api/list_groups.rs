//! `ListGroups` (16), versions 0–5: this shard's groups, by state (KIP-518) and type (KIP-848).

use chronik_protocol::messages::list_groups_response::ListedGroup;
use chronik_types::ErrorCode;

use crate::group::coordinator::GroupCoordinator;

impl GroupCoordinator {
    /// Lists the groups that are in one of `states` and of one of `types`; an empty filter matches all. Names are
    /// compared ignoring case, and unknown names match nothing.
    pub fn list_groups(&self, states: &[String], types: &[String]) -> Result<Vec<ListedGroup>, ErrorCode> {
        self.check_serving()?;
        let matches = |filter: &[String], value: &str| {
            filter.is_empty() || filter.iter().any(|name| name.trim().eq_ignore_ascii_case(value))
        };
        let classic = self.groups.values().filter(|group| group.is_visible()).map(|group| {
            (&group.id, group.protocol_type.as_deref().unwrap_or_default(), group.state().name(), "classic")
        });
        let modern = self.modern.iter().map(|group| {
            let name = group.group_type().name();
            (group.id(), name, group.state_name(), name)
        });
        let wanted =
            classic.chain(modern).filter(|(.., state, kind)| matches(states, state) && matches(types, kind));
        let listed = wanted.map(|(id, protocol_type, state, kind)| ListedGroup {
            group_id: id.to_string(),
            protocol_type: protocol_type.to_owned(),
            group_state: state.to_owned(),
            group_type: kind.to_owned(),
        });
        Ok(listed.collect())
    }
}
