//! The price of TLS and a login for puts.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, ensure};
use kv_client::Bytes;
use kv_client::access::{AccessChange, Credentials, Options, Right, Tls, TlsFiles, hash_password};

use super::RETENTION;
use super::indexes::TURN;
use crate::cluster::client::Client;
use crate::cluster::load::{self, Operation};
use crate::cluster::nodes::{Cluster, Kind, Programs, Shape};
use crate::stats::{Shuffler, ratios, with_spread};

const CLIENT_COUNT: usize = 64;
const PASSWORD: &str = "of the benchmark";

pub(super) async fn measure(
    plain: &Cluster,
    programs: &Programs,
    dir: &Path,
    rounds: usize,
) -> Result<()> {
    let certificates = tempfile::tempdir_in(dir)?;
    let made = Command::new(&programs[&Kind::Ours])
        .args(["tls", "init", "node", "--dir"])
        .arg(certificates.path())
        .output()?;
    ensure!(made.status.success(), "{made:?}");
    // The benchmark itself asks for the leaders without TLS.
    let mut options: Vec<String> = vec!["--allow-plain-clients".into()];
    options.push(format!("--retention={}", RETENTION.as_secs()));
    options.push(format!("--tls={}/node", certificates.path().display()));
    let secure =
        Cluster::start_with(Kind::Ours, programs, dir, Shape { options, ..Shape::default() })
            .await?;
    let operator = kv_client::Client::connect(secure.addresses().to_vec())?;
    for change in [
        AccessChange::AddRole("bench".into()),
        AccessChange::SetRight("bench".into(), Some(Right::Write), "default".into(), Bytes::new()),
        AccessChange::AddUser("ann".into(), vec!["bench".into()], Some(hash_password(PASSWORD)?)),
        AccessChange::AddUser("root".into(), vec!["admin".into()], None),
        AccessChange::SetRight("anonymous".into(), None, "*".into(), Bytes::new()),
    ] {
        operator.change_access(change).await?;
    }
    let mut login = Options::default();
    login.tls = Some(Tls::new(TlsFiles::of_authority(certificates.path().join("ca.crt")))?);
    login.credentials = Some(Credentials::password("ann", PASSWORD));

    let keys: Arc<[Bytes]> = load::keys().into();
    println!(
        "| connections of {CLIENT_COUNT} clients | plain puts per second | with TLS and a user | ratio |\n\
         |---|---:|---:|---:|"
    );
    for (name, set_count) in [("shared", 1), ("their own", CLIENT_COUNT)] {
        let connect = |cluster: &Cluster, options: &Options| -> Result<Vec<Client>> {
            let sets = (0..set_count).map(|_| {
                kv_client::Client::connect_with(cluster.addresses().to_vec(), options.clone())
            });
            let sets: Vec<kv_client::Client> = sets.collect::<Result<_, _>>()?;
            Ok(sets.into_iter().cycle().take(CLIENT_COUNT).map(Client::Ours).collect())
        };
        let clients: [Vec<Client>; 2] =
            [connect(plain, &Options::default())?, connect(&secure, &login)?];
        let (mut rates, mut order, mut shuffler): ([Vec<f64>; 2], [usize; 2], Shuffler) =
            (Default::default(), [0, 1], Shuffler::default());
        for _ in 0..rounds {
            shuffler.shuffle(&mut order);
            for side in order {
                let measured =
                    load::measure(&clients[side], &keys, Operation::Put, TURN, || ()).await?;
                rates[side].push(measured.rate);
            }
        }
        let [own, other] = rates.each_ref().map(|it| with_spread(it, 0));
        println!(
            "| {name} | {own} | {other} | {} |",
            with_spread(&ratios(&rates[1], &rates[0]), 2)
        );
    }
    Ok(())
}
