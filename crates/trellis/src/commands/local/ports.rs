//! The port numbers of the nodes of `trellis local`.

/// The four consecutive ports of a node. Each node's ports are ten higher than those of the
/// previous node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ports {
    /// The beanstalkd port.
    pub clients: u16,
    /// The port for other nodes.
    pub peers: u16,
    /// The port for health checks, metrics and administration.
    pub admin: u16,
    /// The port of the HTTP API.
    pub api: u16,
}

impl Ports {
    /// Returns the ports of node `index`, or `None` if one would exceed 65535.
    pub(crate) fn for_node(base: u16, index: u16) -> Option<Self> {
        let clients = index.checked_mul(10)?.checked_add(base)?;
        Some(Self {
            clients,
            peers: clients.checked_add(1)?,
            admin: clients.checked_add(2)?,
            api: clients.checked_add(3)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_nodes_are_ten_ports_apart() {
        assert_eq!(
            Ports::for_node(11300, 2),
            Some(Ports {
                clients: 11320,
                peers: 11321,
                admin: 11322,
                api: 11323
            })
        );
        assert_eq!(Ports::for_node(65530, 1), None);
    }
}
