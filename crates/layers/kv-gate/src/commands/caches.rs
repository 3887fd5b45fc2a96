//! The parts of `CLIENT` for caches.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::api::ClientId;
use crate::args::Args;
use crate::changes;
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure, syntax};
use crate::resp::Reply;
use crate::tracking::{Mode, Tracker};

/// The most bytes of a client's prefixes, with each of which every change is compared.
const PREFIX_BYTES_MAX: usize = 4_096;

pub(super) async fn tracking(cx: &mut Cx, mut args: Args) -> Result {
    let switch: Option<String> = args.option();
    let (mut redirect, mut prefixes): (Option<ClientId>, BTreeSet<Bytes>) = Default::default();
    let mut modes: BTreeSet<String> = BTreeSet::new();
    while let Some(option) = args.option() {
        match &*option {
            "redirect" => redirect = Some(ClientId(args.int()?.cast_unsigned())),
            "prefix" => _ = prefixes.insert(args.next()?),
            "bcast" | "optin" | "optout" => _ = modes.insert(option),
            // The feed does not tell who has written.
            "noloop" => {}
            _ => return Err(syntax()),
        }
    }
    match switch.as_deref() {
        Some("on") => {}
        Some("off") => {
            return Ok((cx.shared.with(|state| state.tracking.stop(cx.client)), Reply::OK).1);
        }
        _ => return Err(syntax()),
    }
    ensure(
        prefixes.is_empty() || modes.contains("bcast"),
        "PREFIX option requires BCAST mode to be enabled",
    )?;
    ensure(modes.len() <= 1, "You can't use more than one of BCAST, OPTIN and OPTOUT")?;
    let now = match changes::demand_feed(&cx.shared, cx.database).await {
        // Without a feed each read is invalidated at once. That is safer than an error, after which libraries have
        // kept caching. A broadcast client may read through other connections, so nothing can protect it.
        Err(Error::Value(_)) if !modes.contains("bcast") => None,
        now => Some(now?),
    };
    cx.with_client(|_| ())?;
    cx.shared.with(|state| -> Result<()> {
        let is_there = |id: ClientId| {
            state.clients.get(&id).is_some_and(|it| state.sees(cx.client, it.login.user))
        };
        ensure(redirect.is_none_or(is_there), "The client ID you want redirect to does not exist")?;
        prefixes.extend(prefixes.is_empty().then(Bytes::new));
        let old: Option<&Mode> =
            state.tracking.trackers.get(&cx.client).map(|tracker| &tracker.mode);
        if let Some(Mode::Broadcast(earlier)) = old {
            prefixes.extend(earlier.iter().cloned());
        }
        let bytes: usize = prefixes.iter().map(|prefix| prefix.len() + 1).sum();
        ensure(bytes <= PREFIX_BYTES_MAX, "the prefixes of a client are limited to 4 KiB")?;
        let mode: Mode = match modes.first().map(String::as_str) {
            Some("bcast") => Mode::Broadcast(prefixes),
            Some("optin") => Mode::OptIn,
            Some(_) => Mode::OptOut,
            None => Mode::All,
        };
        let is_same: bool =
            old.is_none_or(|old| std::mem::discriminant(old) == std::mem::discriminant(&mode));
        ensure(is_same, "You can't switch the mode before disabling tracking for this client")?;
        let tracker: &mut Tracker = state.tracking.trackers.entry(cx.client).or_default();
        (tracker.mode, tracker.redirect) = (mode, redirect);
        if let Some(now) = now {
            state.follow(&cx.shared, cx.database, now);
        }
        Ok(())
    })?;
    // This follows the other databases. After a failure the gate keeps trying.
    _ = Box::pin(changes::refresh(&cx.shared)).await;
    Ok(Reply::OK)
}

pub(super) fn caching(cx: &Cx, mut args: Args) -> Result {
    let (wanted, name): (Mode, &str) = match args.option().as_deref() {
        Some("yes") => (Mode::OptIn, "YES is only valid when tracking is enabled in OPTIN mode."),
        Some("no") => (Mode::OptOut, "NO is only valid when tracking is enabled in OPTOUT mode."),
        _ => return Err(syntax()),
    };
    cx.shared.with(|state| {
        let tracker =
            state.tracking.trackers.get_mut(&cx.client).filter(|tracker| tracker.mode == wanted);
        tracker
            .ok_or_else(|| command_error(format_args!("CLIENT CACHING {name}")))?
            .excepted_count = 2;
        Ok(Reply::OK)
    })
}

/// The answer to `GETREDIR`, or else to `TRACKINGINFO`.
pub(super) fn describe(cx: &Cx, is_only_redirect: bool) -> Reply {
    let tracker: Option<Tracker> =
        cx.shared.with(|state| state.tracking.trackers.get(&cx.client).cloned());
    let redirect = Reply::Int(
        tracker.as_ref().map_or(-1, |it| it.redirect.map_or(0, |id| id.0.cast_signed())),
    );
    let (flags, prefixes): (&[&'static str], BTreeSet<Bytes>) =
        match tracker.map(|tracker| tracker.mode) {
            _ if is_only_redirect => return redirect,
            None => (&["off"], BTreeSet::new()),
            Some(Mode::All) => (&["on"], BTreeSet::new()),
            Some(Mode::OptIn) => (&["on", "optin"], BTreeSet::new()),
            Some(Mode::OptOut) => (&["on", "optout"], BTreeSet::new()),
            Some(Mode::Broadcast(prefixes)) => (&["on", "bcast"], prefixes),
        };
    let flags = Reply::Set(flags.iter().map(|flag| (*flag).into()).collect());
    Reply::record([("flags", flags), ("redirect", redirect), ("prefixes", Reply::array(prefixes))])
}
