//! The `[network]` table.

use super::latency;
use super::reader::Reader;
use crate::engine::{
    Conditions, FaultKind, FaultSpec, LinkProfile, NetworkProfile, ProcessId, Transport,
};

pub(super) const BANDWIDTH: &str = "megabytes_per_second";
const LATENCY_KEYS: [&str; 3] = ["latency_min_us", "latency_mean_us", "latency_max_us"];
const TRANSPORTS: [(&str, Transport); 3] = [
    ("either", Transport::Either),
    ("connections", Transport::Connections),
    ("datagrams", Transport::Datagrams),
];

/// A connection neither duplicates nor reorders messages. Releases agree on a version for each
/// connection, so they need some.
pub(super) fn check_transport(
    reader: &Reader<'_>,
    network: &mut NetworkProfile,
    faults: &[FaultSpec],
) {
    let is_mixed = faults.iter().any(|fault| fault.kind() == FaultKind::Exchange);
    match network.transport {
        Transport::Either if is_mixed => network.transport = Transport::Connections,
        Transport::Datagrams if is_mixed => {
            reader.fail("network", "has datagrams, so `faults.exchange` is not allowed");
        }
        Transport::Either | Transport::Datagrams | Transport::Connections => {}
    }
    let is_of_datagrams =
        |kind: &FaultKind| matches!(kind, FaultKind::Duplicate | FaultKind::Reorder);
    let Some(kind) = faults.iter().map(FaultSpec::kind).find(is_of_datagrams) else { return };
    match network.transport {
        Transport::Either => network.transport = Transport::Datagrams,
        Transport::Connections => reader
            .fail("network", format_args!("has connections, so `faults.{kind}` is not allowed")),
        Transport::Datagrams => {}
    }
}

/// A bandwidth limit in bytes per second.
pub(super) fn bandwidth(reader: &mut Reader<'_>) -> Option<u64> {
    reader
        .optional_number(BANDWIDTH, 0.001..=100_000.0)
        .map(|megabytes| (megabytes * 1e6).round() as u64)
}

/// Reads the latencies and the bandwidth limits.
pub(super) fn read(
    reader: &mut Reader<'_>,
    processes: (u16, u16),
    needs_datagrams: bool,
) -> (NetworkProfile, Conditions) {
    let mut conditions = Conditions::default();
    conditions.bandwidth = bandwidth(reader);
    let default = latency(reader, LATENCY_KEYS, NetworkProfile::default().latency);
    let links = reader.tables("link", |reader| {
        let from = process(reader, "from", processes);
        let to = process(reader, "to", processes);
        let latency = latency(reader, LATENCY_KEYS, default);
        conditions.link_bandwidths.extend(from.zip(to).zip(bandwidth(reader)));
        let link = from.zip(to).map(|(from, to)| LinkProfile { from, to, latency });
        if matches!(
            link,
            Some(LinkProfile { from: ProcessId::Client(_), to: ProcessId::Client(_), .. })
        ) {
            reader.fail("to", "must be a server: there are no links between clients");
        }
        link
    });
    // `check_transport` turns `Either` into datagrams for the faults that need them.
    let default_transport =
        if needs_datagrams { Transport::Either } else { Transport::Connections };
    let transport = reader.choice("transport", default_transport, &TRANSPORTS);
    (
        NetworkProfile {
            latency: default,
            links: links.into_iter().flatten().collect(),
            transport,
        },
        conditions,
    )
}

fn process(reader: &mut Reader<'_>, key: &'static str, processes: (u16, u16)) -> Option<ProcessId> {
    reader.require(&[key]);
    process_named(reader.text(key)?, processes).map_err(|expected| reader.fail(key, expected)).ok()
}

/// `n1` is the first server, `c1` the first client.
pub(super) fn process_named(
    name: &str,
    (servers, clients): (u16, u16),
) -> Result<ProcessId, String> {
    let number = |prefix, count| {
        let number = name.strip_prefix(prefix).and_then(|digits: &str| digits.parse::<u16>().ok());
        number.filter(|number| (1..=count).contains(number)).map(|number| number - 1)
    };
    let process = number('n', servers).map(ProcessId::Server);
    let process = process.or_else(|| number('c', clients).map(ProcessId::Client));
    process
        .ok_or_else(|| format!("must be a server, n1 to n{servers}, or a client, c1 to c{clients}"))
}
