//! Nothing that a server writes is more accessible than its snapshot.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use testkit::{Server, free_port, path_text, run, wait_for_reply, wait_until_loaded};

use crate::ctl::ctl;

fn walk(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| [walk(&path), vec![path]].concat()).collect()
}

#[test]
fn every_file_is_as_private_as_the_snapshot_under_an_open_umask() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (root, path) = (path_text(directory.path()), |name: &str| directory.path().join(name));
    for name in ["backups", "objects", "objects/.pinion", "ssd"] {
        fs::create_dir(path(name)).unwrap();
        fs::set_permissions(path(name), fs::Permissions::from_mode(0o700)).unwrap();
    }
    let settings = format!(
        "appendonly = true\nlogfile = '{root}/log'\naclfile = '{root}/users.acl'\n\
         cluster-enabled = true\ncluster-port = {}\n\
         l2-path = '{root}/ssd'\nl2-index-path = '{root}/ssd'\nl2-size = '128mb'\n\
         backup-url = 'file://{root}/backups'\nbackup-name = 'b'\n\
         [[origin]]\nname = 'o'\nkey = 'o:{{name:text}}'\nurl = 'file://{root}/objects'\nwrite = true\n",
        free_port()
    );
    fs::write(path("pinion.toml"), settings).and_then(|()| fs::write(path("users.acl"), "")).unwrap();
    let server = Server::start_under("umask 0", &["--config", path_text(&path("pinion.toml")), "--dir", root], &[]);
    let mut client = server.client();
    wait_until_loaded(&mut client);
    assert_eq!(run(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    for command in ["SET k v", "SET o:a/b v", "SAVE", "ACL SAVE", "CONFIG REWRITE"] {
        wait_for_reply(&mut client, command, |reply| reply == "ok");
    }
    ctl(&server, "backup");
    assert_eq!(fs::metadata(server.unix_path()).unwrap().mode() & 0o777, 0o777, "a socket follows the umask");
    server.stop();
    let written = walk(directory.path());
    for part in ["dump.rdb", "appendonlydir/", "nodes.conf", "nodes.log", "log", "ssd/", "backups/b/", "objects/a/b"] {
        assert!(
            written.iter().any(|it| path_text(it).starts_with(&format!("{root}/{part}"))),
            "no {part}: {written:?}"
        );
    }
    for path in written {
        let (mode, allowed) = (fs::metadata(&path).unwrap().mode() & 0o777, if path.is_dir() { 0o750 } else { 0o640 });
        assert_eq!(mode & !allowed, 0, "{} has mode {mode:o}", path.display());
    }
}
