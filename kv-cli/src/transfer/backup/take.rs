//! `kv backup`.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use bytesize::ByteSize;
use kv_client::access::Access;
use kv_client::blocking::{Client, Snapshot};
use kv_client::values::ErrorKind;
use kv_client::{CallError, ClientError, Key, KeyInfo, Refusal, Timestamp};
use kv_types::id::{ClusterId, KeyspaceId};
use kv_types::index::{Index, Shape};
use kv_types::keyspace::DEFAULT_NAME;
use serde_json::json;

use super::chain::{Chain, LENGTH_MAX, Shelf};
use super::file::{EXTENSION, Entry, Header, SchemaItem, Space, Tally, Writer};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{counted, text_of};
use crate::session::Session;
use crate::transfer::record::Record;
use crate::transfer::value::{STRING_BYTES_MAX, Value};
use crate::transfer::whole::write_whole;
use crate::{many, notation, progress};

/// The number of moments that are tried. One is lost if a keyspace is dropped, or if a replica that was
/// filled anew lacks old versions of a busy key.
const ATTEMPTS_MAX: u32 = 3;

/// The place of a new backup.
enum Target<'a> {
    File(&'a Path),
    /// Standard output.
    Pipe,
    /// A directory, and the backup in it to build on.
    Directory(&'a Path, Option<PathBuf>),
}

impl<'a> Target<'a> {
    fn of(path: &'a Path, cluster: ClusterId, is_full: bool) -> Result<Self, Failure> {
        let refuse = |why: &str| Err(Failure::Usage(format!("{} {why}", notation::path(path))));
        if path.as_os_str() == "-" && io::stdout().is_terminal() {
            return refuse(
                "is a terminal, and no place for a backup; pipe it to a program, or name a file",
            );
        } else if path.as_os_str() == "-" {
            return Ok(Self::Pipe);
        } else if !path.is_dir() && fs::symlink_metadata(path).is_ok() {
            return refuse(
                "exists, and a backup replaces nothing; name another file or a directory",
            );
        } else if !path.is_dir() && path.extension().is_some_and(|it| it == EXTENSION) {
            return Ok(Self::File(path));
        } else if let Err(error) = make_directory(path) {
            return refuse(&format!("cannot be made: {error}"));
        }
        let shelf = Shelf::of(path)?;
        if shelf.backups.iter().any(|(_, header)| header.cluster != cluster) {
            return refuse("has backups of another cluster; name another directory");
        }
        Ok(Self::Directory(path, if is_full { None } else { shelf.newest()? }))
    }

    fn base(&self, at: Timestamp) -> Result<Option<Chain>, Failure> {
        let Self::Directory(_, Some(newest)) = self else { return Ok(None) };
        Ok(Some(Chain::open(newest)?).filter(|it| it.length() < LENGTH_MAX && it.header.at < at))
    }

    fn path(&self, header: &Header) -> PathBuf {
        match self {
            Self::File(path) => path.to_path_buf(),
            Self::Pipe => "-".into(),
            Self::Directory(directory, _) => {
                let kind = if header.base.is_some() { "incremental" } else { "full" };
                directory.join(format!("{}-{kind}.{EXTENSION}", header.time().replace(':', "")))
            }
        }
    }
}

/// Makes a directory whose name survives a crash.
fn make_directory(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let count = path.ancestors().take_while(|it| !it.exists()).count();
    fs::create_dir_all(&path)?;
    path.ancestors().skip(1).take(count).try_for_each(|parent| File::open(parent)?.sync_all())
}

/// Writes a backup of all keyspaces.
pub(crate) fn take(
    session: &Session,
    path: &Path,
    is_full: bool,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let cluster = session.client.map()?.map.cluster;
    let target = Target::of(path, cluster, is_full)?;
    // Without a hold the backup is as good, if it ends at all. It is needed most before an upgrade.
    let hold = match session.client.hold() {
        // Anybody else would save only a part of the keyspaces and users.
        Err(error) if error.is_denied() => return Err(error.into()),
        hold => hold,
    };
    let hold = hold.inspect_err(|error| {
        session.remark(&format!(
            "the backup must end within the retention, as no moment can be held: {error}"
        ));
    });
    let is_lost =
        |it: &ClientError| it.is_snapshot_too_old() || it.kind() == Some(ErrorKind::NoKeyspace);
    let mut count: u32 = 0;
    let result = loop {
        count += 1;
        match attempt(session, cluster, &target, out) {
            Err(Failure::Client(error))
                if is_lost(&error) && count < ATTEMPTS_MAX && !matches!(target, Target::Pipe) =>
            {
                session.remark(&format!("the backup begins again: {error}"));
            }
            result => break result,
        }
    };
    if let Ok(hold) = hold {
        hold.release();
    }
    result
}

/// A timestamp with the keyspaces of that moment, and a snapshot of each.
fn moment(client: &Client) -> Result<(Timestamp, Vec<Space>, Vec<Snapshot>), ClientError> {
    let list = || -> Result<Vec<Space>, ClientError> {
        let default =
            Space { id: KeyspaceId::DEFAULT, name: DEFAULT_NAME.into(), settings: Vec::new() };
        let named = client.keyspaces()?.catalog.keyspaces.into_iter();
        let named = named.map(|it| Space { id: it.id, settings: it.settings(), name: it.name });
        Ok([default].into_iter().chain(named).collect())
    };
    loop {
        let (spaces, at) = (list()?, client.begin_read_only()?.timestamp());
        let snapshots = spaces.iter().map(|it| {
            let client = client.keyspace(&it.name)?;
            if client.is_eventual() {
                client.begin_read_only()
            } else {
                Ok(client.begin_read_only_at(at))
            }
        });
        let snapshots = snapshots.collect::<Result<Vec<Snapshot>, ClientError>>()?;
        if list()? == spaces {
            return Ok((at, spaces, snapshots));
        }
    }
}

/// The indexes of all keyspaces that serve.
fn finished_indexes(client: &Client) -> Result<Vec<SchemaItem>, ClientError> {
    let finished = |index: &&Index| index.is_finished;
    let item = |it: &Index| SchemaItem::Index {
        name: it.name.clone(),
        shape: Shape::clone(&it.shape),
        is_unique: it.is_unique,
    };
    Ok(client.schema()?.schema.indexes().filter(finished).map(item).collect())
}

fn attempt(
    session: &Session,
    cluster: ClusterId,
    target: &Target<'_>,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    // A unique index must be finished before the moment and after it, or the keys may break it.
    let mut schema: Vec<SchemaItem> = finished_indexes(&session.client)?;
    let (at, keyspaces, snapshots) = moment(&session.client)?;
    let later: Vec<SchemaItem> = finished_indexes(&session.client)?;
    schema.retain(|item| later.contains(item));
    match session.client.access() {
        Ok(view) => schema.extend(
            (view.access.version > 0)
                .then(|| SchemaItem::Access(Access::clone(&view.access).into())),
        ),
        // A cluster of an earlier release has no users.
        Err(ClientError::Call {
            call: CallError::Refused(Refusal::InvalidStep { .. }), ..
        }) => {}
        Err(error) => return Err(error.into()),
    }
    let base = target.base(at)?;
    let header =
        Header { cluster, at, base: base.as_ref().map(|it| it.header.at), keyspaces, schema };
    let path = target.path(&header);
    let save = |file: &mut dyn Write| -> Result<[u64; 3], Failure> {
        let bar = progress::bar(session.style.format, "keys", None);
        let mut saver = Saver::new(Writer::new(file, &header)?, base)?;
        for (space, snapshot) in header.keyspaces.iter().zip(&snapshots) {
            many::walk(snapshot.keys(..).with_strings(STRING_BYTES_MAX), None, |page| {
                bar.inc(page.len() as u64);
                page.iter().try_for_each(|info| saver.add(space.id, snapshot, info))
            })?;
        }
        saver.finish()
    };
    if matches!(target, Target::Pipe) {
        // A reader who closes the pipe has no backup.
        let [keys, ..] =
            save(out).and_then(|counts| Ok(out.flush().map(|()| counts)?)).map_err(|failure| {
                match failure {
                    Failure::Output(error) => {
                        Failure::Usage(format!("the backup is not complete: {error}"))
                    }
                    other => other,
                }
            })?;
        session.remark(&format!("{} as of {}", counted(keys, "key"), header.time()));
        return Ok(ExitCode::Done);
    }
    let ([keys, saved, deleted], bytes) =
        write_whole(&path, false, |file| Ok((save(file)?, file.metadata()?.len())))?;
    let changes = header.base.map(|_| format!(" ({saved} changed, {deleted} deleted)"));
    let (file, time, size) = (path.display().to_string(), header.time(), ByteSize(bytes));
    let text = format!(
        "{}: {}{} as of {time}, {size}",
        notation::path(&path),
        counted(keys, "key"),
        changes.unwrap_or_default()
    );
    let answer = json!({
        "file": file, "time": time, "version": text_of(at), "incremental": header.base.is_some(),
        "keys": keys, "saved": saved, "deleted": deleted, "bytes": bytes,
    });
    session.style.print(&text, &answer, out)
}

/// The writer of the differences between a base and the keys that it is given in order.
struct Saver<'a> {
    writer: Writer<'a>,
    base: Option<Chain>,
    /// The first key of the base that has not been compared.
    ahead: Option<(Key, Timestamp)>,
    tally: Tally,
    saved_count: u64,
    deleted_count: u64,
}

impl<'a> Saver<'a> {
    fn new(writer: Writer<'a>, mut base: Option<Chain>) -> Result<Self, Failure> {
        let ahead = base.as_mut().map_or(Ok(None), Chain::next_key)?;
        Ok(Self { writer, base, ahead, tally: Tally::default(), saved_count: 0, deleted_count: 0 })
    }

    /// Records the base's keys below `key`, or all, as gone. Returns the version of `key` in the base.
    fn catch_up(&mut self, key: Option<&Key>) -> Result<Option<Timestamp>, Failure> {
        while let Some((old, version)) =
            self.ahead.take_if(|old| key.is_none_or(|key| old.0 <= *key))
        {
            self.ahead = self.base.as_mut().map_or(Ok(None), Chain::next_key)?;
            if key == Some(&old) {
                return Ok(Some(version));
            }
            self.writer.push(Entry::Key(old, None))?;
            self.deleted_count += 1;
        }
        Ok(None)
    }

    fn add(
        &mut self,
        keyspace: KeyspaceId,
        snapshot: &Snapshot,
        info: &KeyInfo,
    ) -> Result<(), Failure> {
        let key = Key { keyspace, bytes: info.key.clone() };
        self.tally.add(&key, info.version);
        // An eventual value can change below its newest version, when a late write arrives.
        if self.catch_up(Some(&key))? == Some(info.version) && !keyspace.is_eventual() {
            return Ok(());
        }
        self.saved_count += 1;
        self.writer.push(Entry::Key(key, Some(info.version)))?;
        Value { snapshot, info }.visit(|item| {
            let [_, cells @ ..] =
                Record { key: info.key.clone(), item, expires: info.expires_at }.cells();
            self.writer.push(Entry::Item(cells))
        })
    }

    /// Returns the numbers of all keys, of those that were saved, and of those that are gone.
    fn finish(mut self) -> Result<[u64; 3], Failure> {
        self.catch_up(None)?;
        self.writer.push(Entry::End(self.tally))?;
        Ok([self.tally.count, self.saved_count, self.deleted_count])
    }
}
