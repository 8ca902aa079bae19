//! Binds the Raft port.

use chronik_metadata::Roles;
use chronik_net::{BindError, SocketOptions};
use chronik_types::log_event::PROGRESS;
use tokio::net::TcpListener;

use crate::config::Config;
use crate::os::supervisor;

/// Binds the Raft port, and records it in `config` if the node has chosen it. Returns `None`, and makes the node a plain
/// single node, if it starts alone and the port is taken.
pub(crate) async fn bind(config: &mut Config) -> Result<Option<Vec<TcpListener>>, BindError> {
    let options = |port_variable| SocketOptions { port_variable, ..SocketOptions::default() };
    let Some(kraft) = &config.kraft else {
        // All nodes must be updated if the port changes.
        let options = options("CHRONIK_CLUSTER_PEERS on every node");
        return supervisor::bind(&config.bind.0, config.raft_port, options).await.map(Some);
    };
    let is_broker_only = kraft.roles == Roles::Broker;
    let options =
        options(if is_broker_only { "CHRONIK_RAFT_PORT" } else { "the controller listener in listeners" });
    let sockets = match chronik_net::bind(&kraft.raft_bind, kraft.raft_port, options).await {
        Ok(sockets) => sockets,
        Err(_) if kraft.is_raft_port_free_to_change => {
            chronik_net::bind(&kraft.raft_bind, 0, options).await?
        }
        Err(error) if kraft.starts_alone => {
            tracing::warn!("{}", config.run_without_raft_port(&error));
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    if let Some(address) =
        sockets.first().and_then(|socket| socket.local_addr().ok()).filter(|_| is_broker_only)
    {
        config.set_bound_raft_port(address.port());
        tracing::info!(
            name: PROGRESS,
            "This node is a broker only. The controllers connect to it on port {}; CHRONIK_RAFT_PORT sets a fixed port",
            address.port()
        );
    }
    Ok(Some(sockets))
}
