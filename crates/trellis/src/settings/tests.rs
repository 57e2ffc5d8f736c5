use super::*;

fn check(change: impl FnOnce(&mut Config)) -> Result<Settings, String> {
    let mut config = Config {
        name: "trellis-0".to_owned(),
        ..Config::default()
    };
    change(&mut config);
    let settings = Settings::check_config(&config).map_err(|mistake| mistake.to_string())?;
    match settings.doubts.first() {
        Some(doubt) => Err(doubt.to_string()),
        None => Ok(settings),
    }
}

#[test]
fn without_members_a_node_is_a_cluster_of_one_on_loopback() {
    let settings = check(|_| ()).expect("the defaults are sound");
    assert_eq!(
        settings.listen,
        [Listen::Tcp(([127, 0, 0, 1], 11300).into())]
    );
    let members: Vec<_> = settings.initial_members.into_iter().collect();
    assert_eq!(
        members,
        [("trellis-0".to_owned(), "127.0.0.1:11301".to_owned())]
    );
}

#[test]
fn beanstalkds_way_of_saying_where_to_listen() {
    let listen = |text: &str| {
        let text = text.to_owned();
        check(|config| {
            config.listen = vec![text];
            config.port = 5;
        })
        .map(|settings| settings.listen)
    };
    assert_eq!(
        listen("::"),
        Ok(vec![Listen::Tcp("[::]:5".parse().expect("an address"))])
    );
    assert_eq!(
        listen("0.0.0.0:7"),
        Ok(vec![Listen::Tcp("0.0.0.0:7".parse().expect("an address"))])
    );
    assert_eq!(
        listen("unix:/run/b.sock"),
        Ok(vec![Listen::Unix("/run/b.sock".into())])
    );
    assert_eq!(
        listen("unix:"),
        Err(
            "configuration: listen is \"unix:\"; expected unix:PATH with a path of 1 to 107 bytes"
                .into()
        )
    );
}

#[test]
fn a_node_outside_its_own_list_of_members_is_a_mistake() {
    let found = check(|config| config.initial_members = vec!["a=h:1".into(), "b=h:2".into()]);
    assert_eq!(
        found.expect_err("trellis-0 is not in the list"),
        "configuration: name is \"trellis-0\"; expected a name listed in initial_members (a, b)"
    );
}

#[test]
fn with_rejoin_a_node_outside_the_initial_members_joins_them() {
    let settings = |member: &str| {
        let settings = check(|config| {
            config.initial_members = vec![format!("{member}=127.0.0.1:1")];
            config.rejoin = true;
        });
        settings.expect("valid settings")
    };
    let added = settings("other");
    assert_eq!(added.join, ["127.0.0.1:1"]);
    assert!(added.initial_members.is_empty());
    assert!(settings("trellis-0").join.is_empty());
}

#[test]
fn no_two_addresses_are_the_same() {
    let found = check(|config| config.port = 11301).expect_err("peers are there");
    assert_eq!(
        found,
        "configuration: peer_listen is 127.0.0.1:11301; expected an address other than the client address 127.0.0.1:11301"
    );
    let found = check(|config| config.listen = vec!["0.0.0.0:11302".into()]);
    assert!(found.is_err_and(|why| why.contains("admin_listen is 127.0.0.1:11302")));
    let found = check(|config| config.admin_listen = "[::]:11301".into());
    assert!(found.is_err_and(|why| why.contains("which is peer_listen")));
    assert!(check(|config| config.listen = vec!["127.0.0.2:11301".into()]).is_ok());

    let found = check(|config| {
        config.initial_members = vec!["trellis-0=h:1".into(), "trellis-1=h:1".into()];
    });
    assert_eq!(
        found.expect_err("two nodes at one address"),
        "configuration: initial_members is a list with h:1 twice; expected unique addresses"
    );
}

/// An upgrade must stop no node for the sake of a port that nobody asked for.
#[test]
fn the_http_api_gives_way_unless_somebody_asked_for_it() {
    let with = |change: fn(&mut Config)| check(change).expect("it starts").api;
    let default = with(|_| {}).expect("an API");
    assert_eq!((default.address.port(), default.is_default), (11303, true));
    assert_eq!(
        with(|config| config.port = 11303),
        None,
        "clients are there"
    );
    assert_eq!(with(|config| config.api_listen = "off".into()), None);

    let found = check(|config| config.api_listen = "127.0.0.1:11302".into());
    assert!(found.is_err_and(|why| why.contains("api_listen is 127.0.0.1:11302")));
    let found = check(|config| config.api_listen = "0.0.0.0:11303".into());
    assert!(found.is_err_and(|why| why.contains("api_auth is empty")));
    let open = with(|config| {
        config.api_listen = "0.0.0.0:11303".into();
        config.api_auth = "none".into();
    });
    assert!(!open.expect("as it was said").is_default);
}

/// Recorded in the membership, such an address is each reader's own machine.
#[test]
fn an_address_that_leads_nobody_here_is_a_mistake() {
    let allowed = "expected the HOST:PORT at which other nodes can reach this node; peer_address defaults to this node's entry in initial_members, or else to peer_listen";
    let unspecified = |config: &mut Config| config.peer_listen = "0.0.0.0:11301".into();
    assert_eq!(
        check(unspecified).expect_err("nobody's address"),
        format!("configuration: peer_address is 0.0.0.0:11301; {allowed}")
    );
    assert!(check(|config| config.peer_listen = "[::]:11301".into()).is_err());
    let found = check(|config| {
        unspecified(config);
        config.peer_address = "queue-0.example:11301".into();
    });
    assert!(found.is_ok(), "a name is asked when somebody connects");
    let found = check(|config| config.join = vec!["10.0.0.1:11301".into()]);
    assert_eq!(
        found.expect_err("loopback"),
        format!(
            "configuration: peer_address is 127.0.0.1:11301, which 10.0.0.1:11301 cannot reach; {allowed}"
        )
    );
    let members = |own: &str| {
        check(|config| {
            config.peer_listen = "10.0.0.1:11301".into();
            config.initial_members = vec![
                format!("trellis-0={own}"),
                "trellis-1=10.0.0.2:11301".into(),
            ];
        })
    };
    assert!(members("127.0.0.1:11301").is_err());
    assert!(members("10.0.0.1:11301").is_ok());
}

/// The default, when only the members were written down.
#[test]
fn a_node_that_is_deaf_to_other_machines_is_a_mistake() {
    let check = |listen: &str, own: &str, other: &str| {
        check(|config| {
            config.peer_listen = listen.to_owned();
            config.initial_members = vec![format!("trellis-0={own}"), format!("b={other}")];
        })
    };
    let (own, other) = ("10.0.0.1:11301", "10.0.0.2:11301");
    let found = check("127.0.0.1:11301", own, other).expect_err("it is deaf");
    assert!(
        found.starts_with(
            "configuration: peer_listen is 127.0.0.1:11301, which 10.0.0.2:11301 cannot reach"
        ),
        "{found}"
    );
    assert!(check("[::1]:11301", own, other).is_err());
    for sound in [
        check("0.0.0.0:11301", own, other),
        check("127.0.0.1:11301", "localhost:11301", "localhost:11311"),
        check("127.0.0.1:11301", "127.0.0.1:11301", "127.0.0.2:11301"),
        // Something on this machine passes connections on, with encryption for instance.
        check("127.0.0.1:11301", "10.0.0.1:21301", other),
    ] {
        assert!(sound.is_ok(), "{sound:?}");
    }
}

#[test]
fn an_example_opens_no_port_to_the_world() {
    let found = check(|config| config.admin_listen = "127.0.0.1;11302".into());
    let found = found.expect_err("no address");
    assert!(found.ends_with("for example 127.0.0.1:11302"), "{found}");
}

/// Followers wait for `election_max_ms` before they vote for another, and as long again at most before they stand.
#[test]
fn a_lease_outlasts_the_death_of_a_leader() {
    let lease = |lease_ms, election_ms| {
        check(|config| {
            config.node_lease_ms = lease_ms;
            config.election_max_ms = election_ms;
        })
    };
    assert!(lease(10_000, 900).is_ok());
    let found = lease(10_000, 5_000).expect_err("8 s are no 10 s");
    assert!(
        found.contains("node_lease_ms is 10000; expected an integer from 13000 to"),
        "{found}"
    );
    assert!(lease(13_000, 5_000).is_ok());

    let config = Config {
        election_max_ms: 5_000,
        ..Config::default()
    };
    let started = Settings::check_config(&config).expect("an earlier version took it");
    assert_eq!(started.doubts.len(), 1, "and this one warns");
}

#[test]
fn what_serve_would_not_do_as_meant_is_a_mistake() {
    for (log, sound) in [
        ("warn", true),
        ("INFO", true),
        ("info,trellis_node=debug", true),
        ("info,[batch]=trace", true),
        ("loud", false),
        ("info,trellis", false),
        ("info,trellis=loud", false),
        ("", false),
    ] {
        let found = check(|config| config.log = log.into());
        assert_eq!(found.is_ok(), sound, "{log:?}: {:?}", found.err());
    }
    assert!(check(|config| config.user = "root".into()).is_ok());
    let found = check(|config| config.user = "nobody-here".into());
    assert_eq!(
        found.expect_err("there is no such user"),
        "configuration: user is \"nobody-here\"; expected an existing user"
    );
    assert!(check(|config| config.join = vec!["a b:1".into()]).is_err());
}

#[test]
fn what_is_in_force_has_no_empty_name() {
    let config = Config {
        peer_listen: "127.0.0.1:5".into(),
        ..Config::default()
    };
    let settings = Settings::check_config(&config).expect("sound");
    let shown = settings.in_force(config);
    assert_eq!(shown.name, settings.name);
    assert_eq!(shown.peer_address, "127.0.0.1:5");
}

#[test]
fn times_that_contradict_each_other_are_refused() {
    let found = check(|config| config.election_max_ms = 400);
    assert_eq!(
        found.expect_err("shorter than the shortest"),
        "configuration: election_max_ms is 400; expected an integer from 501 to 120000 \
         (greater than election_min_ms)"
    );
    let found = check(|config| config.heartbeat_ms = 1000);
    assert_eq!(
        found.expect_err("no time for two of them"),
        "configuration: election_min_ms is 500; expected an integer from 2000 to 60000 \
         (at least twice heartbeat_ms)"
    );
    assert!(
        check(|config| config.node_lease_ms = 1000).is_err(),
        "a lease spans an election"
    );
    assert!(check(|config| config.body_bytes_max = 64 << 20).is_ok());
    assert!(check(|config| config.body_bytes_max = (64 << 20) + 1).is_err());
}

#[test]
fn what_protects_a_port_is_whole_or_a_mistake() {
    let wrong = |change: fn(&mut Config), key: &str| {
        let found = check(change).expect_err(key);
        assert!(
            found.starts_with(&format!("configuration: {key} is ")),
            "{found}"
        );
    };
    wrong(|config| config.admin_auth = "yes".into(), "admin_auth");
    wrong(|config| config.admin_auth = "all".into(), "admin_access");
    wrong(|config| config.peer_tls = "both".into(), "peer_tls_dir");
    wrong(|config| config.admin_tls = "both".into(), "admin_tls_dir");
    wrong(|config| config.tls_clients = "all".into(), "tls_clients");
    wrong(
        |config| config.peer_allow = vec!["lan".into()],
        "peer_allow",
    );
    let listen = |config: &mut Config| config.listen = vec!["tls:127.0.0.1:11304".into()];
    wrong(listen, "tls_dir");
    // The port of those without TLS would be meant.
    wrong(
        |config| config.listen = vec!["tls:127.0.0.1".into()],
        "listen",
    );

    let settings = check(|config| {
        listen(config);
        config.tls_dir = "/etc/tls".into();
        config.admin_tls = "required".into();
        config.admin_auth = "remote".into();
    });
    let settings = settings.expect("sound");
    let tls = ([127, 0, 0, 1], 11304).into();
    assert_eq!(settings.listen, [Listen::Tls(tls)]);
    let admin = settings.protection.admin_tls;
    assert_eq!(admin, Some(("/etc/tls".into(), true)));
}
