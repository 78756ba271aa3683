//! Generates the Rust code and the descriptor set of `engine/consensus/proto/cluster.proto`, without `protoc`.
//!
//! Both files are committed, so that ordinary builds need no generator. `scripts/fix` updates them. With `--check`, as
//! in `scripts/long-run`, the program writes nothing and fails if they are out of date.

#![forbid(unsafe_code)]

use std::error::Error;
use std::path::Path;
use std::{env, fs, process};

use prost::Message;

fn main() -> Result<(), Box<dyn Error>> {
    let is_check = env::args().any(|argument| argument == "--check");
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../engine/consensus/proto");
    let files = protox::compile(["cluster.proto"], [&directory])?;
    let descriptors = files.encode_to_vec();
    let scratch = env::temp_dir().join(format!("pinion-protogen-{}", process::id()));
    fs::create_dir(&scratch)?;
    tonic_prost_build::configure().out_dir(&scratch).compile_fds(files)?;
    let code = fs::read(scratch.join("pinion.cluster.v1.rs"))?;
    fs::remove_dir_all(scratch)?;
    for (name, content) in [("cluster.rs.inc", code), ("cluster.bin", descriptors)] {
        if !is_check {
            fs::write(directory.join(name), content)?;
        } else if fs::read(directory.join(name))? != content {
            return Err(format!("engine/consensus/proto/{name} is out of date").into());
        }
    }
    Ok(())
}
