//! Who is named for a moment. In these tests, the name of a host is its directory.

use nokv_db::Vfs;
use nokv_db::origin::Origin;
use nokv_testkit::AnyFs;
use nokv_vfs_mem::MemFs;

use super::cases::{HOURLY, paths, server};
use super::{Server, files, options};
use crate::files::{create_dir, write_file};

/// Starts a copy of the database in `dir`.
fn moved(server: &Server, dir: &str) -> Server {
    let (from, disk) = (server.db.engine().dir(), MemFs::new());
    for path in files(&server.disk, from) {
        let copy = path.replacen(from, dir, 1);
        let (parent, name) = copy.rsplit_once('/').unwrap();
        create_dir(&disk, parent).unwrap();
        write_file(&disk, parent, name, &server.disk.contents(&path).unwrap()).unwrap();
    }
    Server::start_in(dir, Origin::Original, disk, server.store.inner().kill_clone(), server.now(), HOURLY)
        .unwrap()
}

#[test]
fn the_listing_and_a_restore_name_each_host_that_continues_a_chain() {
    let mut server = server(HOURLY);
    let mut moments = vec![("db", server.now())];
    for dir in ["staging", "db", "db", "other"] {
        server = moved(&server, dir);
        for _ in 0..3 {
            server.db.set(b"order", dir.as_bytes()).unwrap();
            server.run_after(1500);
            moments.push((dir, server.now()));
        }
    }
    assert_eq!(paths(&server, ".base").len(), 1);

    let catalog = server.archive().catalog().unwrap();
    assert_eq!(Vec::from_iter(catalog.hosts.iter().map(|(host, _)| host)), ["db", "staging", "db", "other"]);
    moments.extend(catalog.hosts.iter().map(|(host, since)| (&**host, *since)));
    moments.extend(catalog.hosts.windows(2).map(|pair| (&*pair[0].0, pair[1].1 - 1)));
    for (host, at) in moments {
        let target = AnyFs::new(MemFs::new());
        let restored = server.archive().restore(&catalog, at, (&target, "db"), &options(), &mut |_, _| {});
        assert_eq!(restored.unwrap().unwrap().host, host);
        assert_eq!(catalog.hosts.iter().rfind(|(_, since)| *since <= at).unwrap().0, host);
    }

    // The file before a damaged one names the host as well.
    let last = paths(&server, ".log").pop().unwrap();
    server.store.unlink(&last).and_then(|()| server.store.create(&last)).unwrap();
    assert_eq!(server.archive().catalog().unwrap().hosts, catalog.hosts);
}
