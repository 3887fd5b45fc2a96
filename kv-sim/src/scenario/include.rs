//! The key `include`: other scenarios, over which the file is laid like the option of a [choice](super::choice).

use std::path::{Path, PathBuf};

use toml::de::DeTable;
use toml::{Table, Value};

use super::choice::{overlay, to_table};
use super::file::{LoadError, built_in, read_text};
use super::reader::{Problems, Reader};
use super::{Problem, Scenario, WorkloadKind};

pub(super) const KEY: &str = "include";
/// Files that one scenario may be made of.
const FILES_MAX: usize = 64;

/// The files of a scenario with their texts, each after those that it includes.
pub(super) struct Files(Vec<(PathBuf, String)>);

fn identity(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.into())
}

impl Files {
    pub(super) fn read(path: &Path) -> Result<Self, LoadError> {
        let mut files = Self(Vec::new());
        files.add(path, &mut Vec::new())?;
        Ok(files)
    }

    /// `open` has the files that wait for this one.
    fn add(&mut self, path: &Path, open: &mut Vec<PathBuf>) -> Result<(), LoadError> {
        let text: String = read_text(path)?;
        let (root, problems) = (DeTable::parse_recoverable(&text).0, Problems::default());
        let mut reader = Reader::new(&root, &problems);
        open.push(identity(path));
        for name in reader.texts(KEY) {
            let beside: PathBuf = path.with_file_name(&name);
            let is_built_in: bool = !beside.exists() && built_in(Path::new(&name)).is_some();
            let other: PathBuf = if is_built_in { name.as_str().into() } else { beside };
            if open.contains(&identity(&other)) {
                reader.fail(KEY, format_args!("has \"{name}\", which includes this file again"));
            } else if self.0.iter().any(|(added, _)| identity(added) == identity(&other)) {
                // A base that two files share must not undo what the first of them has changed.
            } else if self.0.len() + open.len() >= FILES_MAX {
                reader.fail(KEY, format_args!("includes more than {FILES_MAX} files"));
            } else {
                match self.add(&other, open) {
                    Err(missing @ LoadError::Missing { .. }) => {
                        reader.fail(KEY, format_args!("has {missing}"))
                    }
                    added => added?,
                }
            }
        }
        open.pop();
        let problems: Vec<Problem> = problems.into_list(&text);
        if !problems.is_empty() {
            return Err(LoadError::Wrong { path: path.into(), problems });
        }
        self.0.push((path.into(), text));
        Ok(())
    }

    /// The text of a single file that means the same.
    pub(super) fn joined(&self) -> String {
        let mut whole = DeTable::new();
        if let [(_, text)] = self.0.as_slice() {
            return text.clone();
        }
        for (_, text) in &self.0 {
            // These are about one file alone.
            ["name", "description"].iter().for_each(|key| drop(whole.remove(*key)));
            overlay(&mut whole, DeTable::parse_recoverable(text).0.get_ref());
        }
        whole.remove(KEY);
        to_table(whole).to_string()
    }

    /// What a file does to those before it, and its author probably did not mean.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> = Vec::new();
        let mut whole = DeTable::new();
        for (path, text) in self.0.iter().filter(|_| self.0.len() > 1) {
            let (before, own) = (to_table(whole.clone()), text.parse().unwrap_or_default());
            for key in ["timeline", "choice", "goals.window"] {
                let has_list = |table| find(table, key).is_some_and(Value::is_array);
                if has_list(&before) && has_list(&own) {
                    warnings.push(format!(
                        "`{key}` in {} replaces the included list, instead of adding to it",
                        path.display()
                    ));
                }
            }
            for (name, value) in
                find(&own, "faults").and_then(Value::as_table).into_iter().flatten()
            {
                if value.as_bool() == Some(false)
                    && find(&before, &format!("faults.{name}")).is_none()
                {
                    warnings.push(format!(
                        "`faults.{name} = false` in {} removes nothing: no included file has that fault",
                        path.display()
                    ));
                }
            }
            overlay(&mut whole, DeTable::parse_recoverable(text).0.get_ref());
        }
        warnings
    }

    /// Reads the scenario. Its problems are told at their places in the last file that has one of them.
    pub(super) fn parse(&self, name: &str, kinds: &[WorkloadKind]) -> Result<Scenario, LoadError> {
        let whole: Result<Scenario, Vec<Problem>> = Scenario::parse(&self.joined(), name, kinds);
        let all: &[Problem] = whole.as_ref().err().map_or(&[], Vec::as_slice);
        for (path, text) in self.0.iter().rev().filter(|_| self.0.len() > 1) {
            let is_toml: bool = text.parse::<Table>().is_ok();
            let mut problems: Vec<Problem> =
                Scenario::parse(text, name, kinds).err().unwrap_or_default();
            let is_of_whole = |own: &Problem| all.iter().any(|it| it.message == own.message);
            problems.retain(|own| {
                if is_toml { is_of_whole(own) } else { !own.message.starts_with("`include`") }
            });
            if !problems.is_empty() {
                return Err(LoadError::Wrong { path: path.clone(), problems });
            }
        }
        let (path, _) = self.0.last().expect("there is the file itself");
        whole.map_err(|mut problems| {
            for problem in problems.iter_mut().filter(|_| self.0.len() > 1) {
                (problem.line, problem.column) = (1, 1);
                problem.message += " (with the included files)";
            }
            LoadError::Wrong { path: path.clone(), problems }
        })
    }
}

/// The value of a dotted key.
fn find<'t>(table: &'t Table, key: &str) -> Option<&'t Value> {
    match key.split_once('.') {
        Some((first, rest)) => find(table.get(first)?.as_table()?, rest),
        None => table.get(key),
    }
}
