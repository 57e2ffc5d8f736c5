//! One group on the previous release and one on the current build.
//!
//! Groups forward HTTP requests to each other, so the API is also a protocol between versions.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use serde_json::{Value, json};
use trellis_testkit::{
    Release,
    process::{Nodes, trellis_binary},
    user::{User, text, user_at},
    wait_until,
};
use tungstenite::{Message, WebSocket};

/// A send request with unusual formatting. Re-encoding it would change its spacing and field order,
/// and with them its idempotency fingerprint.
const SEND: &str = r#"{ "priority" : 7,  "body" : {"z": 1.50, "a": "\u0041"} }"#;

mod release_ca49d8d6 {
    use super::*;

    #[test]
    fn serves_every_route_after_only_group_0_is_upgraded() {
        check_upgrade_of(Release::V0_9, 0);
    }

    #[test]
    fn serves_every_route_after_only_group_1_is_upgraded() {
        check_upgrade_of(Release::V0_9, 1);
    }
}

fn check_upgrade_of(release: Release, upgraded: usize) {
    let mut groups = start_old_groups(release);
    let apis = groups.each_ref().map(api_address);
    let routes = documented_routes(user_at(apis[0]));
    let originals = [0, 1].map(|owner| {
        let (client, queue) = (user_at(apis[owner]), format!("/queues/g{owner}.retried"));
        client.expect_ok("PUT", &queue, json!({}));
        (send_and_pull(client, &queue), queue)
    });

    upgrade(&mut groups[upgraded]);
    wait_for_links(apis);

    for (original, queue) in &originals {
        for api in apis {
            check_retry(user_at(api), queue, original);
        }
    }
    check_both_directions(apis, &routes);
}

fn upgrade(group: &mut Nodes) {
    assert!(group.stop(0).success(), "{}", group.log(0));
    group.launch(0).binary = trellis_binary().expect("the binary was built");
    group.start_all();
}

fn check_both_directions(apis: [SocketAddr; 2], routes: &BTreeSet<String>) {
    for owner in [0, 1] {
        println!("requests for group {owner} at the other group");
        let client = CrossGroupClient {
            address: apis[1 - owner],
            owner: user_at(apis[owner]),
            name: format!("g{owner}.forwarded"),
            untested: RefCell::new(routes.clone()),
        };
        client.check_settings();
        client.check_messages();
        client.check_worker();
        client.check_statistics();
        client.check_schedules();
        client.check_history();
        client.check_named_job();
        client.check_failed_jobs();
        assert_eq!(
            client.call("POST /queues/{queue}/convert")["converted"],
            false
        );
        client.check_tokens();
        client.check_deletion();
        client.check_consumer();
        assert_eq!(client.untested.take(), BTreeSet::new(), "untested routes");
    }
}

pub(super) fn api_address(group: &Nodes) -> SocketAddr {
    let clients = group.address(0);
    (clients.ip(), clients.port() + 3).into()
}

/// Two single-node groups. Group N owns the queues whose names start with `gN.`.
pub(super) fn start_old_groups(release: Release) -> [Nodes; 2] {
    let binary = release.binary();
    let mut groups = [0, 1].map(|number| {
        let mut group = Nodes::prepare(1, &binary);
        let api = api_address(&group).to_string();
        let launch = group.launch(0);
        launch.name = format!("trellis-{number}");
        launch.variables = vec![
            ("TRELLIS_API_LISTEN".into(), api),
            ("TRELLIS_API_AUTH".into(), "remote".into()),
            ("TRELLIS_PUSH_ALLOW".into(), "127.0.0.0/8".into()),
        ];
        group.start_all();
        group
    });
    let admin = user_at(groups[0].admin_address(0));
    admin.expect_ok(
        "POST",
        "/groups",
        json!({"address": groups[1].launch(0).peers}),
    );
    admin.expect_ok(
        "POST",
        "/routing",
        json!({"pattern": "g1.*", "groups": [1]}),
    );
    groups
}

pub(super) fn wait_for_links(apis: [SocketAddr; 2]) {
    for api in apis {
        wait_until("a response from both groups", || {
            let (status, list) = user_at(api).request("GET", "/queues", &Value::Null);
            (status == 200 && list["silent_groups"].is_null())
                .then_some(())
                .ok_or(list)
        });
    }
}

/// The routes in a node's OpenAPI document, in the form `GET /queues/{queue}`.
fn documented_routes(client: User<'_>) -> BTreeSet<String> {
    let document = client.expect_ok("GET", "/openapi.json", Value::Null);
    let mut routes = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().expect("paths") {
        let path = path.trim_start_matches("/v1");
        let methods = methods.as_object().expect("methods").keys();
        routes.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    assert!(!routes.is_empty(), "{document}");
    routes
}

/// Sends and pulls one message with fixed idempotency keys. Returns its id and its lease.
fn send_and_pull(client: User<'_>, queue: &str) -> (String, String) {
    let post = |route: &str, body: &str| {
        let key = [("Idempotency-Key", route)];
        let response = client.request_raw("POST", &format!("{queue}/{route}"), &key, body);
        assert_eq!(response.status, 200, "{queue}/{route}: {}", response.body);
        serde_json::from_str::<Value>(&response.body).expect("JSON")["messages"][0].take()
    };
    let sent = post("messages", SEND);
    let pulled = post("pull", r#"{"max": 2, "timeout_s": 3600}"#);
    assert_eq!(pulled["body"], json!({"z": 1.5, "a": "A"}), "{queue}");
    (text(&sent["id"]), text(&pulled["lease_id"]))
}

fn check_retry(client: User<'_>, queue: &str, original: &(String, String)) {
    assert_eq!(&send_and_pull(client, queue), original, "{queue}");
    for (route, changed) in [
        ("messages", json!({"body": 2})),
        ("pull", json!({"max": 3})),
    ] {
        let key = [("Idempotency-Key", route)];
        let (_, error) =
            client.request_with_headers("POST", &format!("{queue}/{route}"), &key, &changed);
        assert_eq!(error["code"], "key_reused", "{queue}/{route}: {error}");
    }
    let totals = &client.expect_ok("GET", &format!("{queue}/stats"), Value::Null)["totals"];
    assert_eq!([&totals["sent"], &totals["delivered"]], [1, 1], "{queue}");
}

#[track_caller]
fn assert_lists(list: &Value, field: &str, value: &str) {
    let mut items = list.as_array().expect("a list").iter();
    assert!(items.any(|item| item[field] == value), "{value}: {list}");
}

fn next_frame(socket: &mut WebSocket<TcpStream>) -> Value {
    loop {
        if let Message::Text(frame) = socket.read().expect("a frame") {
            return serde_json::from_str(&frame).expect("JSON");
        }
    }
}

/// Uses a queue and a schedule through the group that does not own them.
struct CrossGroupClient {
    address: SocketAddr,
    /// A direct connection to the owning group, to verify effects.
    owner: User<'static>,
    /// The name of both the queue and the schedule.
    name: String,
    untested: RefCell<BTreeSet<String>>,
}

impl CrossGroupClient {
    /// Calls a route, which must succeed, and marks it as tested.
    #[track_caller]
    fn call_with_id(&self, route: &str, id: &str, body: Value) -> Value {
        let without_query = route.split('?').next().unwrap_or(route);
        self.untested.borrow_mut().remove(without_query);
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let path = path
            .replace("{queue}", &self.name)
            .replace("{schedule}", &self.name)
            .replace("{id}", id);
        user_at(self.address).expect_ok(method, &path, body)
    }

    #[track_caller]
    fn send(&self, route: &str, body: Value) -> Value {
        self.call_with_id(route, "", body)
    }

    #[track_caller]
    fn call(&self, route: &str) -> Value {
        self.send(route, Value::Null)
    }

    fn queue_path(&self) -> String {
        format!("/queues/{}", self.name)
    }

    fn queue_at_owner(&self) -> Value {
        self.owner.expect_ok("GET", &self.queue_path(), Value::Null)
    }

    fn check_settings(&self) {
        let settings = json!({"exhausted": "bury", "max_messages": 50, "per_key": {"fair": true}});
        self.send("PUT /queues/{queue}", settings);
        self.send("PATCH /queues/{queue}", json!({"max_retries": null}));
        let queue = self.call("GET /queues/{queue}");
        assert_eq!(queue, self.queue_at_owner());
        assert_eq!(queue["settings"]["max_retries"], Value::Null);
        assert_eq!(queue["settings"]["max_messages"], 50);

        let (client, path) = (user_at(self.address), self.queue_path());
        let head = client.request_raw("GET", &path, &[], "").head;
        let etag = head.lines().find_map(|line| line.strip_prefix("etag: "));
        let condition = [("If-Match", etag.expect("an ETag"))];
        let change =
            || client.request_with_headers("PATCH", &path, &condition, &json!({"max_retries": 4}));
        assert_eq!(change().0, 200);
        assert_eq!(change().1["code"], "conflict");
        let invalid = |client: User<'_>| client.request("PATCH", &path, &json!({"retries": 1}));
        assert_eq!(invalid(client), (400, invalid(self.owner).1));

        self.send("POST /queues/{queue}/pause", json!({"for_s": 3600}));
        assert!(self.queue_at_owner()["pause_left_s"].as_u64() > Some(0));
        self.call("POST /queues/{queue}/resume");
        assert_eq!(self.queue_at_owner()["pause_left_s"], 0);
    }

    fn check_messages(&self) {
        let original = send_and_pull(user_at(self.address), &self.queue_path());
        check_retry(self.owner, &self.queue_path(), &original);
        let (id, lease) = original;
        assert_lists(&self.call("GET /in-flight")["messages"], "id", &id);
        let settled = self.send("POST /queues/{queue}/settle", json!({"ack": [lease]}));
        assert_eq!(settled["results"][&lease]["status"], "done");

        let sent = self.send(
            "POST /queues/{queue}/messages",
            json!({"body": 2, "key": "k"}),
        );
        let id = text(&sent["messages"][0]["id"]);
        let ready = self.call("GET /queues/{queue}/messages?state=ready");
        assert_lists(&ready["messages"], "id", &id);
        let message = self.call_with_id("GET /queues/{queue}/messages/{id}", &id, Value::Null);
        assert_eq!(message["body"], 2);
        assert_lists(&self.call("GET /queues/{queue}/keys")["keys"], "key", "k");

        let pulled = self.send("POST /queues/{queue}/pull", json!({"timeout_s": 3600}));
        let rejection = json!({"dead": [{"lease_id": pulled["messages"][0]["lease_id"]}]});
        self.send("POST /queues/{queue}/settle", rejection);
        assert_lists(
            &self.call("GET /queues/{queue}/dead-letters")["messages"],
            "id",
            &id,
        );
        let selected = self.send(
            "POST /queues/{queue}/selections",
            json!({"state": "dead", "all": true}),
        );
        let action = json!({"action": "delete", "selection": selected["selection"]});
        assert_eq!(self.send("POST /queues/{queue}/actions", action)["done"], 1);
    }

    fn check_worker(&self) {
        self.untested.borrow_mut().remove("GET /work");
        let stream = TcpStream::connect(self.address).expect("a connection");
        stream
            .set_read_timeout(Some(Duration::from_secs(30)))
            .expect("a timeout");
        let url = format!("ws://{}/v1/work", self.address);
        let (mut socket, _) = tungstenite::client(url, stream).expect("a WebSocket");
        let mut exchange = |frame: Value| {
            socket
                .send(Message::text(frame.to_string()))
                .expect("an open socket");
            next_frame(&mut socket)
        };
        let refused = exchange(json!({"queue": format!("{}.missing", self.name)}));
        assert_eq!(refused["problem"]["code"], "queue_not_found", "{refused}");

        self.send("POST /queues/{queue}/messages", json!({"body": 3}));
        let batch = exchange(json!({"queue": self.name, "max_batch_size": 1}));
        assert_eq!(batch["messages"][0]["body"], 3, "{batch}");
        let lease = text(&batch["messages"][0]["lease_id"]);
        let settled = exchange(json!({"batch": batch["batch"], "ack": [lease]}));
        assert_eq!(settled["results"][&lease]["status"], "done", "{settled}");

        // A subscription that outlived its socket would take the messages of later checks.
        let wait_for_workers = |count: u64| {
            wait_until("the expected number of waiting workers", || {
                let queue = self.queue_at_owner();
                (queue["waiting"] == count).then_some(()).ok_or(queue)
            });
        };
        wait_for_workers(1);
        drop(socket);
        wait_for_workers(0);
    }

    fn check_statistics(&self) {
        assert_eq!(self.call("GET /queues/{queue}/stats")["totals"]["done"], 2);
        let series = self.call("GET /queues/{queue}/observability");
        let steps = series["steps"].as_array().expect("steps").iter();
        let sent: u64 = steps.filter_map(|step| step["sent"].as_u64()).sum();
        assert_eq!(sent, 3, "{series}");
        for route in ["GET /queues", "GET /usage"] {
            assert_lists(&self.call(route)["queues"], "name", &self.name);
        }
        let cluster = self.call("GET /cluster");
        for leader in ["trellis-0", "trellis-1"] {
            assert_lists(&cluster["groups"], "leader", leader);
        }
    }

    fn check_consumer(&self) {
        // The queue is empty, so nothing is delivered.
        self.send("PUT /queues/{queue}", json!({}));
        let url = format!("http://{}/unused", self.address);
        let created = self.send(
            "PUT /queues/{queue}/consumer",
            json!({"kind": "url", "url": url}),
        );
        assert_eq!(self.queue_at_owner()["consumer"]["url"], url);
        let rotated = self.send("POST /queues/{queue}/consumer/rotate-secret", json!({}));
        assert!(text(&rotated["secret"]).starts_with("whsec_"), "{rotated}");
        assert_ne!(rotated["secret"], created["secret"]);
        self.call("DELETE /queues/{queue}/consumer");
        assert_eq!(self.queue_at_owner()["consumer"]["url"], Value::Null);

        for (route, state) in [
            ("POST /outgoing/pause", "paused"),
            ("POST /outgoing/resume", "on"),
        ] {
            self.call(route);
            assert_eq!(self.call("GET /outgoing")["state"], state);
            assert_eq!(
                self.owner.expect_ok("GET", "/outgoing", Value::Null)["state"],
                state
            );
        }
    }

    fn check_schedules(&self) {
        self.send(
            "PUT /schedules/{schedule}",
            json!({"cron": "0 0 29 2 *", "queue": self.name}),
        );
        assert_lists(
            &self.call("GET /schedules")["schedules"],
            "name",
            &self.name,
        );
        assert_eq!(self.call("GET /queues/{queue}/schedules")["count"], 1);
        self.call("POST /schedules/{schedule}/pause");
        assert_eq!(self.call("GET /schedules/{schedule}")["paused"], true);
        self.call("POST /schedules/{schedule}/resume");
        assert_eq!(self.call("GET /schedules/{schedule}")["paused"], false);
        self.call("POST /schedules/{schedule}/run");
        assert_eq!(self.queue_at_owner()["ready"], 1);
        self.call("DELETE /schedules/{schedule}");
        assert_eq!(self.call("GET /schedules")["schedules"], json!([]));
    }

    fn check_history(&self) {
        let history = json!({"history_s": 3600});
        let preview = self.send("POST /queues/{queue}/preview", json!({"settings": history}));
        assert_eq!(preview["discards"], 0, "{preview}");
        self.send("PATCH /queues/{queue}", history);
        let imported = json!({"messages": [{"body_base64": "NA=="}]});
        self.send("POST /queues/{queue}/import", imported);

        // The other message comes from the schedule.
        let pull = json!({"max": 2, "timeout_s": 3600});
        let pulled = self.send("POST /queues/{queue}/pull", pull);
        let [first, second] = [0, 1].map(|index| &pulled["messages"][index]);
        let workers = self.call_with_id("GET /workers?queue={id}", &self.name, Value::Null);
        let id = text(&first["id"]);
        assert_lists(&workers["workers"][0]["messages"], "id", &id);

        let rejection = json!({"lease_id": second["lease_id"], "error": "no stock"});
        let outcomes = json!({"ack": [first["lease_id"]], "dead": [rejection]});
        self.send("POST /queues/{queue}/settle", outcomes);
        let causes = self.call("GET /queues/{queue}/causes");
        assert_lists(&causes["causes"], "example_error", "no stock");
        let found = self.call("GET /queues/{queue}/search");
        assert_lists(&found["messages"], "id", &id);
        let timeline = self.call_with_id("GET /messages/{id}", &id, Value::Null);
        assert_eq!(timeline["exits"][0]["queue"], self.name, "{timeline}");
        let resend = "POST /queues/{queue}/messages/{id}/resend";
        self.call_with_id(resend, &id, Value::Null);
        self.send("POST /queues/{queue}/resend", json!({"ids": [id]}));
        let copy = "POST /queues/{queue}/messages/{id}/copy";
        self.call_with_id(copy, &id, json!({"key": "edited"}));
        assert_eq!(self.queue_at_owner()["ready"], 3);
    }

    fn check_tokens(&self) {
        let rights = [format!("admin:{}", self.name)];
        let created = self.send("POST /tokens", json!({"name": "app", "rights": rights}));
        let id = text(&created["id"]);
        assert_lists(&self.call("GET /tokens")["tokens"], "id", &id);

        let bearer = format!("Bearer {}", text(&created["token"]));
        let headers = [("Via", "1.1 proxy"), ("Authorization", &bearer)];
        let statuses = |settings: Value| {
            [user_at(self.address), self.owner].map(|client| {
                client
                    .request_with_headers("PATCH", &self.queue_path(), &headers, &settings)
                    .0
            })
        };
        assert_eq!(statuses(json!({"max_retries": 2})), [200; 2]);
        // The owner makes this check, with the permissions that were forwarded to it.
        let target = format!("{}.dead", self.name);
        assert_eq!(statuses(json!({"dead_letter_queue": target})), [403; 2]);

        self.call_with_id("DELETE /tokens/{id}", &id, Value::Null);
        wait_until("revocation in both groups", || {
            let found = statuses(json!({}));
            (found == [401; 2]).then_some(()).ok_or(found)
        });
    }

    fn check_named_job(&self) {
        // The body is {"class":"Mail","args":[]}.
        let job = json!({"body_base64": "eyJjbGFzcyI6Ik1haWwiLCJhcmdzIjpbXX0=", "priority": 0});
        let id = text(&self.send("POST /queues/{queue}/put", job)["id"]);
        let names = self.call("GET /queues/{queue}/names");
        assert_lists(&names["names"], "name", "Mail");

        let pulled = self.send("POST /queues/{queue}/pull", json!({"timeout_s": 3600}));
        let report = "POST /queues/{queue}/messages/{id}/report";
        self.call_with_id(report, &id, json!({"error": "bounced"}));
        let message = self.call_with_id("GET /queues/{queue}/messages/{id}", &id, Value::Null);
        assert_eq!(message["error"], "bounced", "{message}");
        let ack = json!({"ack": [pulled["messages"][0]["lease_id"]]});
        self.send("POST /queues/{queue}/settle", ack);
    }

    /// Resolves the failed job that [`Self::check_named_job`] has left.
    fn check_failed_jobs(&self) {
        let causes = self.call("GET /queues/{queue}/failed-jobs/causes");
        assert_lists(&causes["causes"], "cause", "bounced");
        let id = text(&causes["causes"][0]["example_id"]);
        let dry_run = json!({"ids": [id], "dry_run": true, "force": true});
        let retried = self.send("POST /queues/{queue}/failed-jobs/retry", dry_run);
        assert_eq!(retried["done"], 1, "{retried}");
        self.call_with_id(
            "POST /queues/{queue}/messages/{id}/supersede",
            &id,
            Value::Null,
        );
        let dismissed = self.send(
            "POST /queues/{queue}/failed-jobs/dismiss",
            json!({"ids": [id]}),
        );
        assert_eq!(dismissed["done"], 0, "{dismissed}");
    }

    fn check_deletion(&self) {
        let error = |method| {
            user_at(self.address)
                .expect_error(method, &self.queue_path(), Value::Null)
                .1
        };
        assert_eq!(error("DELETE"), "not_empty");
        let all = self.send("POST /queues/{queue}/selections", json!({"all": true}));
        self.call_with_id(
            "DELETE /queues/{queue}?selection={id}",
            &text(&all["selection"]),
            Value::Null,
        );
        assert_eq!(error("GET"), "queue_not_found");
    }
}
