//! Permissions, and their syntax in tokens.

use std::fmt;

use trellis_api::tokens::Access;
use trellis_types::TubeName;

/// A permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission<'a> {
    /// Change the cluster and its nodes.
    Cluster,
    /// Download a backup.
    Backup,
    /// Access to this queue; `*` means all queues.
    Queue(Access, &'a str),
    /// Access to at least one queue.
    AnyQueue(Access),
}

/// The permissions of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permissions(Vec<Granted>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Granted {
    Everything,
    Backup,
    Queues(Access, Queues),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Queues {
    One(TubeName),
    Prefix(String),
}

/// The syntax, for error messages.
const KNOWN: &str = "admin (everything), backup, or read, produce, consume or admin with an optional :QUEUE or :PREFIX*";

impl Permissions {
    /// Parses permissions such as `admin`, `backup`, `read`, `produce:mail` and `consume:mail-*`.
    pub fn parse<S: AsRef<str>>(names: &[S]) -> Result<Self, String> {
        if names.is_empty() {
            return Err(format!(
                "at least one permission is required; expected {KNOWN}"
            ));
        }
        let granted = names.iter().map(|word| {
            let word = word.as_ref();
            Granted::parse(word)
                .ok_or_else(|| format!("invalid permission {word:?}; expected {KNOWN}"))
        });
        granted.collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn all() -> Self {
        Self(vec![Granted::Everything])
    }

    /// The inverse of [`Self::parse`]. Groups exchange these strings.
    pub(crate) fn names(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }

    /// Whether these permissions grant `permission`.
    pub fn include(&self, permission: Permission<'_>) -> bool {
        self.0.iter().any(|granted| match (granted, permission) {
            (Granted::Everything, _) | (Granted::Backup, Permission::Backup) => true,
            (Granted::Queues(own, queues), Permission::Queue(access, queue)) => {
                own.includes(access) && queues.include(queue)
            }
            (Granted::Queues(own, _), Permission::AnyQueue(access)) => own.includes(access),
            _ => false,
        })
    }
}

impl Granted {
    fn parse(word: &str) -> Option<Self> {
        let (access, queues) = match word.split_once(':') {
            None => match word {
                "admin" => return Some(Self::Everything),
                "backup" => return Some(Self::Backup),
                _ => (word, "*"),
            },
            Some(parts) => parts,
        };
        let access = match access {
            "read" => Access::Read,
            "produce" => Access::Produce,
            "consume" => Access::Consume,
            "admin" => Access::Admin,
            _ => return None,
        };
        let queues = match queues.strip_suffix('*') {
            Some(prefix) if prefix.is_empty() || TubeName::parse(prefix.as_bytes()).is_ok() => {
                Queues::Prefix(prefix.to_owned())
            }
            Some(_) => return None,
            None => Queues::One(TubeName::parse(queues.as_bytes()).ok()?),
        };
        Some(Self::Queues(access, queues))
    }
}

impl Queues {
    fn include(&self, queue: &str) -> bool {
        match self {
            Self::One(name) => name.as_str() == queue,
            // No queue is named `*`, so only the empty prefix matches it.
            Self::Prefix(prefix) => queue.starts_with(prefix),
        }
    }
}

impl fmt::Display for Granted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everything => f.write_str("admin"),
            Self::Backup => f.write_str("backup"),
            Self::Queues(access, Queues::One(name)) => write!(f, "{}:{name}", access.name()),
            Self::Queues(access, Queues::Prefix(name)) => {
                write!(f, "{}:{name}*", access.name())
            }
        }
    }
}

impl fmt::Display for Permission<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("admin"),
            Self::Backup => f.write_str("backup"),
            Self::Queue(access, queue) => write!(f, "{}:{queue}", access.name()),
            Self::AnyQueue(access) => write!(f, "{}:QUEUE", access.name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> Vec<Permission<'static>> {
        let mut all = vec![Permission::Cluster, Permission::Backup];
        for queue in ["*", "mail", "mail-eu", "other"] {
            for access in [
                Access::Read,
                Access::Produce,
                Access::Consume,
                Access::Admin,
            ] {
                all.push(Permission::Queue(access, queue));
            }
        }
        all
    }

    #[test]
    fn a_permission_grants_exactly_what_it_names() {
        for (word, expected) in [
            ("backup", &["backup"][..]),
            (
                "read",
                &["read:*", "read:mail", "read:mail-eu", "read:other"],
            ),
            ("produce:mail", &["produce:mail"]),
            ("consume:mail*", &["consume:mail", "consume:mail-eu"]),
            (
                "admin:other",
                &[
                    "read:other",
                    "produce:other",
                    "consume:other",
                    "admin:other",
                ],
            ),
        ] {
            let permissions = Permissions::parse(&[word]).expect("a right");
            let allowed = all()
                .into_iter()
                .filter(|permission| permissions.include(*permission));
            let allowed: Vec<_> = allowed.map(|permission| permission.to_string()).collect();
            assert_eq!(allowed, expected, "{word}");
        }
        let some = |word, access| {
            let permissions = Permissions::parse(&[word]).expect("a right");
            permissions.include(Permission::AnyQueue(access))
        };
        assert!(some("read:mail*", Access::Read) && some("admin:mail", Access::Read));
        assert!(!some("read", Access::Consume) && !some("backup", Access::Read));
        let admin = Permissions::parse(&["admin"]).expect("a right");
        assert!(
            all()
                .into_iter()
                .all(|permission| admin.include(permission))
        );
        let queues = Permissions::parse(&["admin:*"]).expect("a right");
        let others = all()
            .into_iter()
            .filter(|permission| !queues.include(*permission));
        assert_eq!(
            others.collect::<Vec<_>>(),
            [Permission::Cluster, Permission::Backup]
        );
    }

    #[test]
    fn permissions_survive_formatting() {
        let permissions = [
            "admin",
            "backup",
            "read:*",
            "produce:mail",
            "consume:mail-*",
            "admin:x",
        ];
        let read = Permissions::parse(&permissions).expect("rights");
        assert_eq!(read.names(), permissions);
        assert_eq!(
            Permissions::parse(&["read"]),
            Permissions::parse(&["read:*"])
        );
    }

    #[test]
    fn an_invalid_permission_is_named() {
        for word in [
            "",
            "reed",
            "admin:",
            "backup:mail",
            "read:a b",
            "read:*mail",
            "read:ma*il",
            "Admin",
        ] {
            let found = Permissions::parse(&["read", word]).expect_err(word);
            assert!(
                found.starts_with(&format!("invalid permission {word:?}")),
                "{found}"
            );
        }
        assert!(Permissions::parse::<&str>(&[]).is_err());
    }
}
