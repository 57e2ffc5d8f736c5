//! Tests of each client's share of a node that has 20 connections and 100 watches.

use std::{fs, sync::Arc};

use trellis_service::{AccessFile, ClientAccess, ClientOrigin, TokenPolicy};

use crate::{
    allowance::AllowancePool,
    identity::{Clients, Identity, Room},
    watches::Watches,
};

fn entry(name: &str) -> String {
    format!("[[client]]\nname = '{name}'\ncertificate = '{name}.test'\nrights = ['consume']\n")
}

fn clients(access_file: &str) -> Arc<Clients> {
    let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&path, access_file).unwrap();
    let file = AccessFile::open(path.to_path_buf()).unwrap();
    let access = ClientAccess::new(TokenPolicy::All, file).unwrap();
    Clients::new(access, 20, AllowancePool::new(100, 0))
}

fn connect(clients: &Arc<Clients>, name: &str) -> Arc<Identity> {
    let origin = ClientOrigin {
        certificate_names: Some(vec![format!("{name}.test")]),
        ..ClientOrigin::default()
    };
    clients.identify(origin).unwrap()
}

#[test]
fn the_access_file_determines_the_share_of_connections() {
    let both = entry("pay") + &entry("shop");
    for (file, expected) in [
        (entry("shop"), [20, 0]),
        (entry("pay"), [2, 1]),
        (both.clone(), [10, 5]),
        (both + "connections_max = 18", [18, 0]),
    ] {
        let clients = clients(&file);
        // The second round shows that closed connections no longer count.
        for _ in 0..2 {
            let held = [(); 20].map(|()| connect(&clients, "shop"));
            let counts = [Room::Available, Room::OnlyToResume]
                .map(|room| held.iter().filter(|one| one.room == room).count());
            assert_eq!(counts, expected, "{file}");
            assert_eq!(connect(&clients, "pay").room, Room::Available);
        }
    }
}

#[test]
fn pipelined_watches_stop_at_the_share() {
    let open = |clients: &Arc<Clients>, name: &str| {
        let mut watches = Watches::new(AllowancePool::new(100, 0).allowance());
        watches.identity = Some(connect(clients, name));
        watches
    };
    let fill = |watches: &mut Watches| (0..100).filter(|_| watches.try_add()).count();
    assert_eq!(fill(&mut open(&clients(&entry("shop")), "shop")), 100);

    let shared = clients(&(entry("pay") + &entry("shop")));
    let mut first = open(&shared, "shop");
    let mut second = open(&shared, "shop");
    assert_eq!(fill(&mut first), 50);
    assert_eq!(fill(&mut second), 0);
    assert_eq!(fill(&mut open(&shared, "pay")), 50);

    // Ten of the commands have added no tube.
    first.on_watching(40);
    first.on_replies(0);
    assert_eq!(fill(&mut second), 10);
    second.identity.as_ref().unwrap().set_resuming(true);
    assert_eq!(fill(&mut second), 25);
    first.release();
    assert_eq!(fill(&mut second), 40);
}
