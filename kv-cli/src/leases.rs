//! The `lease` command.

use std::io::Write;
use std::time::Duration;

use kv_client::leases::{LeaseInfo, LeaseSummary, Leases};
use kv_task::Store as _;
use serde_json::{Value as Json, json};

use crate::args::LeaseCommand;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::session::Session;
use crate::values::shown_ms;
use crate::{notation, output};

/// Carries out a command about a lease.
pub(crate) fn lease(
    session: &Session,
    command: LeaseCommand,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (client, style) = (&session.client, session.style);
    let leases: Leases = client.wait(client.store().leases())?;
    match command {
        LeaseCommand::Grant { ttl } => {
            let id: String =
                client.wait(client.store().grant_lease(Duration::from_millis(ttl)))?.to_string();
            style.print(&id, &json!({ "lease": id, "ttl_ms": ttl }), out)
        }
        LeaseCommand::Renew { id, keep } => {
            let since = client.store().now();
            let lifetime: Duration = client.wait(leases.renew(id))?;
            let ms = lifetime.as_millis() as u64;
            style.print(
                &format!("renewed for {}", shown_ms(ms)),
                &json!({ "lease": id.to_string(), "ttl_ms": ms }),
                out,
            )?;
            if keep {
                out.flush()?;
                client.wait(leases.keep(id, lifetime, since));
                session.remark(&format!("kv: lease {id} is lost"));
            }
            Ok(ExitCode::of(!keep))
        }
        LeaseCommand::List => {
            let all: Vec<LeaseSummary> = client.wait(leases.list())?;
            for LeaseSummary { id, lifetime, left, .. } in &all {
                let [ttl_ms, left_ms] = [lifetime, left].map(|time| time.as_millis() as u64);
                let text: String =
                    format!("{id}\t{} of {} left", shown_ms(left_ms), shown_ms(ttl_ms));
                let answer: Json =
                    json!({ "lease": id.to_string(), "ttl_ms": ttl_ms, "left_ms": left_ms });
                style.print(&text, &answer, out)?;
            }
            if all.is_empty() {
                session.remark("no leases");
            }
            Ok(ExitCode::Done)
        }
        LeaseCommand::Show { id } => {
            let LeaseInfo { lifetime, left, keys, .. } = client.wait(leases.inspect(id))?;
            let [ttl_ms, left_ms] = [lifetime, left].map(|time| time.as_millis() as u64);
            let mut text: String = format!("{} of {} left", shown_ms(left_ms), shown_ms(ttl_ms));
            keys.iter().for_each(|key| text += &format!("\n{}", notation::shown(&key.bytes)));
            let keys: Vec<Json> = keys.iter().map(|key| output::bytes(&key.bytes)).collect();
            let lease: String = id.to_string();
            let answer: Json =
                json!({ "lease": lease, "ttl_ms": ttl_ms, "left_ms": left_ms, "keys": keys });
            style.print(&text, &answer, out)
        }
        LeaseCommand::Revoke { id } => {
            let existed: bool = client.wait(leases.revoke(id))?;
            let text: &str = if existed { "revoked" } else { "already expired or revoked" };
            style.print(text, &json!({ "lease": id.to_string(), "existed": existed }), out)?;
            Ok(ExitCode::of(existed))
        }
    }
}
