//! Finds the HTTP API of the cluster that an import writes to or reads from.

use std::{env, time::Duration};

use anyhow::{anyhow, bail};
use trellis_api::{Code, tokens::Access};
use trellis_cli::client::{Client, Credentials, with_api_port};
use trellis_wire::beanstalk::{Reply, Request};

use super::server::Target;
use crate::{args::ImportArgs, client::BeanstalkClient};

/// The API port is this far above the beanstalkd port, both by default and in `trellis local`.
const PORT_OFFSET: u16 = 3;
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a client for the target's HTTP API, or an error that explains why there is none.
pub(crate) fn find(args: &ImportArgs, target: &mut Target) -> anyhow::Result<Client> {
    find_for(&mut target.client, args.api.as_deref(), &args.credentials)
}

/// Like [`find`], for the server that `client` is connected to.
///
/// It uses `given` if set, and otherwise tries `TRELLIS_API` and the server's default API port.
/// To verify that the API belongs to the same cluster, it creates a randomly named tube on the
/// server and looks for it through the API, if the token may read that tube.
pub(crate) fn find_for(
    client: &mut BeanstalkClient,
    given: Option<&str>,
    credentials: &Credentials,
) -> anyhow::Result<Client> {
    let to = &client.address.clone();
    if client.stat("trellis-members").is_err() {
        bail!("{to} is a beanstalkd, which has no managed queues");
    }
    let marker = client
        .use_marker_tube()
        .map_err(|error| anyhow!("{error}"))?;
    // Check that `marker`, the temporary tube that identifies the cluster, exists. If the import
    // has no permission on that tube, `use` succeeds without creating it.
    let lacks_marker = matches!(
        client.call(Request::StatsTube(marker.clone())),
        Ok(Reply::NotFound | Reply::UnknownCommand)
    );
    let connect = |address: &str, is_trusted: bool| {
        let api = Client::new(&with_api_port(address), credentials)
            .map_err(|failure| anyhow!(failure.message))?;
        match api.queue(marker.as_str()) {
            Ok(None) if lacks_marker => Err(anyhow!(
                client
                    .refusal(Access::Produce, &"trellis-import-*", "recognize its API")
                    .to_string()
            )),
            Ok(None) => Err(anyhow!(
                "the API at {address} does not belong to the cluster at {to} (--to)"
            )),
            // A token that is limited to some queues cannot read the temporary tube that identifies
            // the cluster. An address from `TRELLIS_API` is then rejected, because it may name
            // another cluster, such as production during a test restore.
            Err(error) if !error.has_code(Code::NotAllowed) || !is_trusted => {
                Err(anyhow!(error.failure.message))
            }
            _ => Ok(api),
        }
    };
    if let Some(address) = given {
        return connect(address, true);
    }
    let from_env = env::var("TRELLIS_API").unwrap_or_default();
    let from_env = from_env
        .split(',')
        .filter(|entry| !entry.is_empty())
        .map(|address| (address.to_owned(), false));
    let mut reason = format!("no usable HTTP API was found for {to}; specify it with --api");
    for (address, is_trusted) in from_env.chain(
        [to].into_iter()
            .filter_map(|to| Some((probe_default_api(to)?, true))),
    ) {
        match connect(&address, is_trusted) {
            Ok(api) => return Ok(api),
            Err(error) => reason += &format!("; {error:#}"),
        }
    }
    Err(anyhow!(reason))
}

/// Returns the default API address of the node at `to`, if an API responds there. The token is not
/// sent, because the port is only a guess.
fn probe_default_api(to: &str) -> Option<String> {
    let (host, port) = to.rsplit_once(':')?;
    let address = format!(
        "{host}:{}",
        port.parse::<u16>().ok()?.checked_add(PORT_OFFSET)?
    );
    let is_api = match Client::anonymous(&address, PROBE_TIMEOUT).queue("default") {
        Ok(_) => true,
        // Any HTTP server may respond with an empty 404, so only a Trellis error code counts.
        Err(error) => error.code().is_some(),
    };
    is_api.then_some(address)
}
