//! Webhook consumers and their secrets.

use trellis_api::{
    Operation as _,
    consumer::{ConsumerKind, NewConsumer, Rotation},
    routes::{DeleteConsumer, PutConsumer, RotateSecret},
};

use super::args::WebhooksCommand;
use crate::{client::queue_name, exit::Failure, output::duration};

/// `trellis webhooks …`
pub fn webhooks(command: WebhooksCommand) -> Result<(), Failure> {
    match command {
        WebhooksCommand::Set {
            queue,
            url,
            concurrency,
            outage_grace,
            secret,
            common,
        } => {
            let mut text = format!("messages of {queue} are sent to {url}\n");
            let has_secret = secret.is_some();
            let consumer = NewConsumer {
                kind: ConsumerKind::Url,
                url: Some(url),
                concurrency,
                secret,
                outage_grace_s: outage_grace,
            };
            let response = common
                .connect()?
                .call(&PutConsumer::request(queue_name(&queue)?, consumer))?;
            common.print(&response, |consumer| {
                if !has_secret {
                    text += &format_secret(consumer.secret.as_deref(), &queue);
                }
                match consumer.outage_grace_s {
                    Some(0) => text + "every failed delivery costs a retry\n",
                    Some(grace) => format!(
                        "{text}an outage of the receiver costs no retries for up to {}\n",
                        duration(grace.into())
                    ),
                    None => text,
                }
            })
        }
        WebhooksCommand::Remove { queue, common } => {
            common
                .connect()?
                .call(&DeleteConsumer::request(queue_name(&queue)?, ()))?;
            common.print_done(&format!(
                "removed the webhook of {queue}; workers can pull its messages"
            ));
            Ok(())
        }
        WebhooksCommand::RotateSecret {
            queue,
            overlap,
            common,
        } => {
            let request =
                RotateSecret::request(queue_name(&queue)?, Rotation { overlap_s: overlap });
            common.print(&common.connect()?.call(&request)?, |consumer| {
                format_secret(consumer.secret.as_deref(), &queue)
            })
        }
    }
}

/// The server returns a secret only once. If that response was lost, the secret must be rotated.
pub(super) fn format_secret(secret: Option<&str>, queue: &str) -> String {
    match secret {
        Some(secret) => format!("signed with {secret} (save this secret; it is not shown again)\n"),
        None => format!(
            "the signing secret is unchanged; if it is lost, create a new one with `trellis webhooks rotate-secret \
             {queue}`\n"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_a_new_secret_or_how_to_rotate_the_old_one() {
        let new = format_secret(Some("whsec_1"), "hooks");
        assert!(new.contains("whsec_1"), "{new}");
        let old = format_secret(None, "schedule/wishes");
        assert!(old.contains("rotate-secret schedule/wishes"), "{old}");
    }
}
