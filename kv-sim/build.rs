//! Builds the scenarios into the program, for those who have no checkout. `scenarios` is a link, which
//! `cargo package` follows.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all: Vec<PathBuf> =
        fs::read_dir(directory)?.map(|it| Ok(it?.path())).collect::<io::Result<_>>()?;
    all.sort();
    Ok(all)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=scenarios");
    let mut table = String::new();
    for entry in entries(Path::new("scenarios"))? {
        let files: Vec<PathBuf> = if entry.is_dir() { entries(&entry)? } else { vec![entry] };
        for file in files.iter().filter(|it| it.extension().is_some_and(|it| it == "toml")) {
            let name: PathBuf = file.strip_prefix("scenarios")?.with_extension("");
            writeln!(table, "({name:?}, {:?}),", fs::read_to_string(file)?)?;
        }
    }
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("scenarios.rs"), format!("&[{table}]"))?)
}
