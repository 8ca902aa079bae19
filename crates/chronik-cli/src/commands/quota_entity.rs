//! The options that name a quota's entity, in the spellings of this tool, `kafka-configs.sh` and `rpk`.

use chronik_admin::{QuotaEntity, QuotaEntityType};
use clap::{ArgMatches, Args, Command, FromArgMatches};
use clap_complete::engine::ArgValueCompleter;

use crate::completion::users;

#[derive(Debug, Args)]
struct Flags {
    /// Select this user.
    #[arg(long, value_name = "USER", add = ArgValueCompleter::new(users))]
    user: Option<String>,
    /// Select this client id, alone or together with a user.
    #[arg(long, alias = "client", value_name = "ID")]
    client_id: Option<String>,
    /// Select this IP address.
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
    /// Select the default for users without a quota of their own.
    #[arg(long, alias = "user-defaults")]
    default_user: bool,
    /// Select the default for client ids.
    #[arg(long, aliases = ["default-client", "client-defaults"])]
    default_client_id: bool,
    /// Select the default for IP addresses.
    #[arg(long, alias = "ip-defaults")]
    default_ip: bool,
    /// Select users, clients or ips, as in kafka-configs.sh.
    #[arg(long, hide = true, value_parser = QuotaEntityType::parse)]
    entity_type: Vec<QuotaEntityType>,
    /// Name the entity of an --entity-type.
    #[arg(long, hide = true)]
    entity_name: Vec<String>,
    /// Select the default of an --entity-type.
    #[arg(long, hide = true, num_args = 0, default_missing_value = "")]
    entity_default: Vec<String>,
    /// Select TYPE=NAME, as in rpk.
    #[arg(long, hide = true)]
    name: Vec<String>,
    /// Select the default of a type, as in rpk.
    #[arg(long, hide = true, value_parser = QuotaEntityType::parse)]
    default: Vec<QuotaEntityType>,
}

/// The entity options. They are parsed by hand, because the order of `--entity-name` and `--entity-default` decides
/// which `--entity-type` each belongs to.
#[derive(Debug)]
pub(crate) struct EntityOptions {
    flags: Flags,
    /// The values of `--entity-name`, and `None` for `--entity-default`, in command-line order.
    entity_names: Vec<Option<String>>,
}

impl Args for EntityOptions {
    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}

impl FromArgMatches for EntityOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = Flags::from_arg_matches(matches)?;
        let indices = |id: &str| matches.indices_of(id).into_iter().flatten();
        let names = indices("entity_name").zip(flags.entity_name.iter().cloned().map(Some));
        let defaults = indices("entity_default").zip(flags.entity_default.iter().map(|_| None));
        let mut names: Vec<_> = names.chain(defaults).collect();
        names.sort();
        Ok(Self { entity_names: names.into_iter().map(|(_, name)| name).collect(), flags })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl EntityOptions {
    /// Returns the named parts of an entity, and the types that were given without a name.
    pub(crate) fn filter(&self) -> Result<(QuotaEntity, &[QuotaEntityType]), String> {
        let flags = &self.flags;
        let Some(unnamed) = flags.entity_type.get(self.entity_names.len()..) else {
            return Err("each --entity-name and --entity-default requires an --entity-type".to_owned());
        };
        let mut parts: Vec<_> =
            flags.entity_type.iter().copied().zip(self.entity_names.iter().cloned()).collect();
        for (kind, name, is_default) in [
            (QuotaEntityType::User, &flags.user, flags.default_user),
            (QuotaEntityType::ClientId, &flags.client_id, flags.default_client_id),
            (QuotaEntityType::Ip, &flags.ip, flags.default_ip),
        ] {
            parts.extend(name.clone().map(|name| (kind, Some(name))));
            parts.extend(is_default.then_some((kind, None)));
        }
        for text in &flags.name {
            let (kind, name) =
                text.split_once('=').ok_or("--name requires TYPE=NAME, such as client-id=billing")?;
            parts.push((QuotaEntityType::parse(kind)?, Some(name.to_owned())));
        }
        parts.extend(flags.default.iter().map(|kind| (*kind, None)));
        let mut entity = QuotaEntity::default();
        for (kind, name) in parts {
            if entity.0.insert(kind, name).is_some() {
                return Err(format!("the {} is named more than once", kind.name()));
            }
        }
        if entity.0.contains_key(&QuotaEntityType::Ip) && entity.0.len() > 1 {
            return Err("an IP address cannot be combined with a user or a client id".to_owned());
        }
        Ok((entity, unnamed))
    }

    /// Returns the entity whose quotas to change.
    pub(crate) fn entity(&self) -> Result<QuotaEntity, String> {
        match self.filter()? {
            (_, [_, ..]) => Err("each --entity-type requires --entity-name or --entity-default".to_owned()),
            (entity, []) if entity.0.is_empty() => {
                Err("name the clients with --user, --client-id, --ip or one of the --default options"
                    .to_owned())
            }
            (entity, []) => Ok(entity),
        }
    }
}
