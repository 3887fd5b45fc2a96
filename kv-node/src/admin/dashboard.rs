//! The dashboard: a page, and the overview that it asks for every second.
//!
//! The node asks the other members as a client does, so a browser needs to reach only this one.

use std::net::IpAddr;
use std::time::Duration;

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, uri::Authority};
use axum::routing::get;
use kv_client::links::SharedPin;
use kv_client::tls::Tls;
use kv_core::observe::{Sighting, Sightings};
use kv_router::ClusterPin;
use kv_types::cluster::Member;
use kv_types::id::ClusterId;
use kv_types::wire::{ClientRequest, Hello, RequestFrame};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::bootstrap::join::exchange;
use crate::error::chain;
use crate::observe::metrics::Account;
use crate::runtime::clock::unix_time;

/// The time for which all readers share one round of questions.
const FRESH: Duration = Duration::from_millis(250);

/// The files of the page, with their paths and types.
const FILES: [(&str, &str, &str); 5] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/style.css", "text/css", include_str!("page/style.css")),
    ("/main.js", "text/javascript", include_str!("page/main.js")),
    ("/pictures.js", "text/javascript", include_str!("page/pictures.js")),
    ("/text.js", "text/javascript", include_str!("page/text.js")),
];

/// The routes of the files.
pub(super) fn files<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.into_iter().fold(Router::new(), |router, (path, kind, text)| {
        let headers = [
            (CONTENT_TYPE, kind),
            (CONTENT_SECURITY_POLICY, "default-src 'self'; img-src data:"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (CACHE_CONTROL, "no-cache"),
        ];
        router.route(path, get((headers, text)))
    })
}

/// Returns whether a reader without a login may see keys: only on this machine or through a tunnel. The port may be
/// open for probes, and the page of a stranger can make its own name point here.
pub(super) fn may_see_keys(reader: IpAddr, headers: &HeaderMap) -> bool {
    let is_local = |address: IpAddr| address.to_canonical().is_loopback();
    let host = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let host = host.as_ref().map_or("", |host| host.host().trim_matches(['[', ']']));
    let is_passed_on = ["forwarded", "x-forwarded-for"].iter().any(|it| headers.contains_key(*it));
    is_local(reader) && !is_passed_on && (host == "localhost" || host.parse().is_ok_and(is_local))
}

/// The last answers of all members.
#[derive(Debug, Default)]
pub(super) struct Survey(Mutex<Option<(Instant, Sightings)>>);

impl Survey {
    /// Fresh answers; none while this node is no member or gives no account.
    pub(super) async fn take(
        &self,
        own: impl Future<Output = Option<Account>>,
        tls: Option<&Tls>,
    ) -> Option<Sightings> {
        let mut last = self.0.lock().await;
        if let Some((_, all)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
            return Some(all.clone());
        }
        let asked_at = unix_time();
        let Account { status, report, map, .. } = own.await?;
        let map = map?;
        let others = map.members.iter().filter(|member| member.id != status.node);
        let asked: Vec<_> =
            others.map(|it| tokio::spawn(ask(map.cluster, it.clone(), tls.cloned()))).collect();
        let me = (map.cluster, map.member(status.node)?);
        let mut members =
            vec![Sighting::new(me, Ok((status, report.into())), asked_at..unix_time())];
        for task in asked {
            members.extend(task.await);
        }
        Some(last.insert((Instant::now(), Sightings::new(map, members))).1.clone())
    }
}

async fn ask(cluster: ClusterId, member: Member, tls: Option<Tls>) -> Sighting {
    let request = RequestFrame { correlation: 1, body: ClientRequest::Report };
    let asked_at = unix_time();
    let pin = SharedPin::new(ClusterPin::Pinned(cluster));
    let asked = exchange((&member.address, tls.as_ref()), &pin, Hello::of_operator(), request);
    let answer = match timeout(Sighting::PATIENCE, asked).await {
        Ok(Ok(reply)) => reply.body.into_report().ok_or_else(|| "it is not ready".to_owned()),
        Ok(Err(error)) => Err(chain(&error)),
        Err(_) => Err("timed out waiting for a response".to_owned()),
    };
    Sighting::new((cluster, &member), answer, asked_at..unix_time())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_for_readers_on_this_machine_who_say_so() {
        let sees = |reader: &str, host: &str| {
            may_see_keys(
                reader.parse().unwrap(),
                &[(HOST, host.parse().unwrap())].into_iter().collect(),
            )
        };
        assert!(sees("127.0.0.1", "localhost:7100") && sees("::ffff:127.0.0.1", "[::1]:80"));
        assert!(!sees("10.0.0.2", "localhost") && !sees("127.0.0.1", "localhost.example:7100"));
    }
}
