//! Tests of the validation of settings.

use super::*;

/// Validates the defaults after `change`. Like `trellis config check`, it treats a warning as an
/// error.
fn check(change: impl FnOnce(&mut Config)) -> Result<Settings, String> {
    let mut config = Config {
        name: "trellis-0".to_owned(),
        ..Config::default()
    };
    change(&mut config);
    let settings = Settings::check_config(&config).map_err(|error| error.to_string())?;
    match settings.warnings.first() {
        Some(warning) => Err(warning.to_string()),
        None => Ok(settings),
    }
}

#[test]
fn the_default_is_a_single_node_cluster_on_loopback() {
    let settings = check(|_| ()).expect("the defaults are valid");
    assert_eq!(
        settings.listen,
        [ListenAddress::Tcp(([127, 0, 0, 1], 11300).into())]
    );
    let members: Vec<_> = settings.initial_members.into_iter().collect();
    assert_eq!(
        members,
        [("trellis-0".to_owned(), "127.0.0.1:11301".to_owned())]
    );
}

#[test]
fn listen_accepts_beanstalkd_syntax() {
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
        Ok(vec![ListenAddress::Tcp(
            "[::]:5".parse().expect("an address")
        )])
    );
    assert_eq!(
        listen("0.0.0.0:7"),
        Ok(vec![ListenAddress::Tcp(
            "0.0.0.0:7".parse().expect("an address")
        )])
    );
    assert_eq!(
        listen("unix:/run/b.sock"),
        Ok(vec![ListenAddress::Unix("/run/b.sock".into())])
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
fn a_name_missing_from_initial_members_is_rejected() {
    let result = check(|config| config.initial_members = vec!["a=h:1".into(), "b=h:2".into()]);
    assert_eq!(
        result.expect_err("trellis-0 is not in the list"),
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
fn duplicate_addresses_are_rejected() {
    let result = check(|config| config.port = 11301).expect_err("the peer port is the same");
    assert_eq!(
        result,
        "configuration: peer_listen is 127.0.0.1:11301; expected an address other than the client address 127.0.0.1:11301"
    );
    let result = check(|config| config.listen = vec!["0.0.0.0:11302".into()]);
    assert!(result.is_err_and(|message| message.contains("admin_listen is 127.0.0.1:11302")));
    let result = check(|config| config.admin_listen = "[::]:11301".into());
    assert!(result.is_err_and(|message| message.contains("which is peer_listen")));
    assert!(check(|config| config.listen = vec!["127.0.0.2:11301".into()]).is_ok());

    let result = check(|config| {
        config.initial_members = vec!["trellis-0=h:1".into(), "trellis-1=h:1".into()];
    });
    assert_eq!(
        result.expect_err("two nodes at one address"),
        "configuration: initial_members is a list with h:1 twice; expected unique addresses"
    );
}

/// An upgraded node must not fail to start because of a port that the operator never configured.
#[test]
fn a_port_conflict_disables_the_api_only_on_its_default_address() {
    let api_with = |change: fn(&mut Config)| check(change).expect("valid settings").api;
    let default = api_with(|_| {}).expect("an API");
    assert_eq!((default.address.port(), default.is_default), (11303, true));
    assert_eq!(
        api_with(|config| config.port = 11303),
        None,
        "the client port is the same"
    );
    assert_eq!(api_with(|config| config.api_listen = "off".into()), None);

    let result = check(|config| config.api_listen = "127.0.0.1:11302".into());
    assert!(result.is_err_and(|message| message.contains("api_listen is 127.0.0.1:11302")));
    let result = check(|config| config.api_listen = "0.0.0.0:11303".into());
    assert!(result.is_err_and(|message| message.contains("api_auth is empty")));
    let open = api_with(|config| {
        config.api_listen = "0.0.0.0:11303".into();
        config.api_auth = "none".into();
    });
    assert!(!open.expect("an API").is_default);
}

/// The membership stores `peer_address`. If that is unspecified or loopback, other nodes would
/// connect to their own machine.
#[test]
fn an_unreachable_peer_address_is_rejected() {
    let expected = "expected the HOST:PORT at which other nodes can reach this node; peer_address defaults to this node's entry in initial_members, or else to peer_listen";
    let unspecified = |config: &mut Config| config.peer_listen = "0.0.0.0:11301".into();
    assert_eq!(
        check(unspecified).expect_err("an unspecified address"),
        format!("configuration: peer_address is 0.0.0.0:11301; {expected}")
    );
    assert!(check(|config| config.peer_listen = "[::]:11301".into()).is_err());
    let result = check(|config| {
        unspecified(config);
        config.peer_address = "queue-0.example:11301".into();
    });
    assert!(result.is_ok(), "a host name is resolved only on connecting");
    let result = check(|config| config.join = vec!["10.0.0.1:11301".into()]);
    assert_eq!(
        result.expect_err("loopback"),
        format!(
            "configuration: peer_address is 127.0.0.1:11301, which 10.0.0.1:11301 cannot reach; {expected}"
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

#[test]
fn a_node_without_a_configured_name_keeps_its_stored_one() {
    let dir = tempfile::tempdir().expect("a directory");
    trellis_store::write_local_name(dir.path(), "old-host").expect("a file");
    let settings =
        check(|config| (config.name, config.data_dir) = (String::new(), dir.path().into()));
    assert_eq!(settings.expect("valid settings").name, "old-host");
}

#[test]
fn a_client_port_is_reported_if_it_bypasses_the_tokens_of_the_api() {
    let open = |change: fn(&mut Config)| {
        let settings = check(|config| {
            config.api_auth = "remote".to_owned();
            change(config);
        });
        settings.expect("valid settings").unprotected_ports().len()
    };
    assert_eq!(open(|_| {}), 0);
    assert_eq!(open(|config| config.listen = vec!["0.0.0.0".to_owned()]), 1);
    assert_eq!(
        open(|config| config.adf_listen = "0.0.0.0:8080".to_owned()),
        1
    );
    let restricted = |config: &mut Config| {
        config.listen = vec!["0.0.0.0".to_owned()];
        config.listen_allow = vec!["10.0.0.0/8".to_owned()];
    };
    assert_eq!(open(restricted), 0);
    let admits_all = |config: &mut Config| {
        config.listen = vec!["0.0.0.0".to_owned()];
        config.listen_allow = vec!["0.0.0.0/0".to_owned()];
    };
    assert_eq!(open(admits_all), 1);
}

/// This happens if `initial_members` is set and `peer_listen` keeps its default.
#[test]
fn a_loopback_peer_listener_with_remote_members_causes_a_warning() {
    let check = |listen: &str, own: &str, other: &str| {
        check(|config| {
            config.peer_listen = listen.to_owned();
            config.initial_members = vec![format!("trellis-0={own}"), format!("b={other}")];
        })
    };
    let (own, other) = ("10.0.0.1:11301", "10.0.0.2:11301");
    let result = check("127.0.0.1:11301", own, other).expect_err("a loopback listener");
    assert!(
        result.starts_with(
            "configuration: peer_listen is 127.0.0.1:11301, which 10.0.0.2:11301 cannot reach"
        ),
        "{result}"
    );
    assert!(check("[::1]:11301", own, other).is_err());
    for accepted in [
        check("0.0.0.0:11301", own, other),
        check("127.0.0.1:11301", "localhost:11301", "localhost:11311"),
        check("127.0.0.1:11301", "127.0.0.1:11301", "127.0.0.2:11301"),
        // The different port implies a local proxy that forwards the connections, for example to
        // add encryption.
        check("127.0.0.1:11301", "10.0.0.1:21301", other),
    ] {
        assert!(accepted.is_ok(), "{accepted:?}");
    }
}

#[test]
fn a_new_peer_listen_without_peer_address_is_pointed_out() {
    for (peer_listen, peer_address, is_noticed) in [
        ("10.0.0.33:11301", "", true),
        ("10.0.0.33:11301", "10.0.0.1:11301", false),
        ("10.0.0.1:11301", "", false),
        ("0.0.0.0:11301", "", false),
    ] {
        let settings = check(|config| {
            config.initial_members = vec!["trellis-0=10.0.0.1:11301".to_owned()];
            config.peer_listen = peer_listen.to_owned();
            config.peer_address = peer_address.to_owned();
        });
        let notices = settings.expect("valid settings").notices().concat();
        assert_eq!(notices.contains("peer_address"), is_noticed, "{notices}");
    }
}

#[test]
fn the_example_for_admin_listen_is_a_loopback_address() {
    let result = check(|config| config.admin_listen = "127.0.0.1;11302".into());
    let result = result.expect_err("an invalid address");
    assert!(result.ends_with("for example 127.0.0.1:11302"), "{result}");
}

/// Followers wait `election_max_ms` before they vote for another node, and up to as long again
/// before they campaign.
#[test]
fn a_node_lease_too_short_for_a_failover_causes_a_warning() {
    let lease = |lease_ms, election_ms| {
        check(|config| {
            config.node_lease_ms = lease_ms;
            config.election_max_ms = election_ms;
        })
    };
    assert!(lease(10_000, 900).is_ok());
    let result = lease(10_000, 5_000).expect_err("0.8 of the lease is shorter than two elections");
    assert!(
        result.contains("node_lease_ms is 10000; expected an integer from 13000 to"),
        "{result}"
    );
    assert!(lease(13_000, 5_000).is_ok());

    let config = Config {
        election_max_ms: 5_000,
        ..Config::default()
    };
    let settings = Settings::check_config(&config).expect("earlier releases accepted it");
    assert_eq!(
        settings.warnings.len(),
        1,
        "the short lease causes a warning"
    );
}

#[test]
fn invalid_log_filters_users_and_join_addresses_are_rejected() {
    for (log, is_valid) in [
        ("warn", true),
        ("INFO", true),
        ("info,trellis_node=debug", true),
        ("info,[batch]=trace", true),
        ("loud", false),
        ("info,trellis", false),
        ("info,trellis=loud", false),
        ("", false),
    ] {
        let result = check(|config| config.log = log.into());
        assert_eq!(result.is_ok(), is_valid, "{log:?}: {:?}", result.err());
    }
    assert!(check(|config| config.user = "root".into()).is_ok());
    let result = check(|config| config.user = "nobody-here".into());
    assert_eq!(
        result.expect_err("there is no such user"),
        "configuration: user is \"nobody-here\"; expected an existing user"
    );
    assert!(check(|config| config.join = vec!["a b:1".into()]).is_err());
}

#[test]
fn the_effective_config_fills_in_name_and_peer_address() {
    let config = Config {
        peer_listen: "127.0.0.1:5".into(),
        ..Config::default()
    };
    let settings = Settings::check_config(&config).expect("valid settings");
    let effective = settings.effective_config(config);
    assert_eq!(effective.name, settings.name);
    assert_eq!(effective.peer_address, "127.0.0.1:5");
}

#[test]
fn inconsistent_timeouts_and_oversized_bodies_are_rejected() {
    let result = check(|config| config.election_max_ms = 400);
    assert_eq!(
        result.expect_err("the maximum is below the minimum"),
        "configuration: election_max_ms is 400; expected an integer from 501 to 120000 \
         (greater than election_min_ms)"
    );
    let result = check(|config| config.heartbeat_ms = 1000);
    assert_eq!(
        result.expect_err("two heartbeats do not fit"),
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
fn incomplete_security_settings_are_rejected() {
    let assert_rejected = |change: fn(&mut Config), key: &str| {
        let result = check(change).expect_err(key);
        assert!(
            result.starts_with(&format!("configuration: {key} is ")),
            "{result}"
        );
    };
    assert_rejected(|config| config.admin_auth = "yes".into(), "admin_auth");
    assert_rejected(|config| config.admin_auth = "all".into(), "admin_access");
    assert_rejected(|config| config.peer_tls = "both".into(), "peer_tls_dir");
    assert_rejected(|config| config.admin_tls = "both".into(), "admin_tls_dir");
    assert_rejected(|config| config.tls_clients = "all".into(), "tls_clients");
    assert_rejected(
        |config| config.peer_allow = vec!["lan".into()],
        "peer_allow",
    );
    let listen = |config: &mut Config| config.listen = vec!["tls:127.0.0.1:11304".into()];
    assert_rejected(listen, "tls_dir");
    // Without an explicit port, the listener would use the plaintext port.
    assert_rejected(
        |config| config.listen = vec!["tls:127.0.0.1".into()],
        "listen",
    );

    let settings = check(|config| {
        listen(config);
        config.tls_dir = "/etc/tls".into();
        config.admin_tls = "required".into();
        config.admin_auth = "remote".into();
    });
    let settings = settings.expect("valid settings");
    let tls = ([127, 0, 0, 1], 11304).into();
    assert_eq!(settings.listen, [ListenAddress::Tls(tls)]);
    let admin = settings.security.admin_tls;
    assert_eq!(admin, Some(("/etc/tls".into(), true)));
}

#[test]
fn listen_auth_needs_an_access_file_and_a_private_adf_port() {
    for (file, adf, refused) in [
        ("", "off", Some("admin_access")),
        ("access.toml", "0.0.0.0:11305", Some("adf_listen")),
        ("access.toml", "127.0.0.1:11305", None),
    ] {
        let result = check(|config| {
            config.listen_auth = "remote".into();
            config.admin_access = file.into();
            config.adf_listen = adf.into();
        });
        match refused {
            Some(key) => assert!(
                result.is_err_and(|error| error.contains(key) && error.contains("listen_auth"))
            ),
            None => assert_eq!(result.err(), None),
        }
    }
}
