//! Permissions, and their syntax in tokens and in the access file.

use std::fmt;

use trellis_types::{QueuePattern, limits};

use crate::tokens::Access;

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

/// The permissions of a token or a beanstalkd client. The default grants nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Permissions(Vec<Grant>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Grant {
    Everything,
    Backup,
    /// Holds the text of a valid [`QueuePattern`].
    Queues(Access, String),
}

/// The syntax of a permission, for error messages.
const SYNTAX: &str = "admin (everything), backup, or read, produce, consume, convert or admin with an optional :QUEUE or :PREFIX*";

impl Permissions {
    /// Parses permissions such as `admin`, `backup`, `read`, `produce:mail` and `consume:mail-*`.
    pub fn parse<S: AsRef<str>>(names: &[S]) -> Result<Self, String> {
        if names.is_empty() {
            return Err(format!(
                "at least one permission is required; expected {SYNTAX}"
            ));
        }
        let grants = names.iter().map(|text| {
            let text = text.as_ref();
            Grant::parse(text)
                .ok_or_else(|| format!("invalid permission {text:?}; expected {SYNTAX}"))
        });
        grants.collect::<Result<_, _>>().map(Self)
    }

    /// Validates the permissions of a token that is about to be created. Unlike [`Self::parse`], it
    /// limits their number.
    pub fn check_new<S: AsRef<str>>(names: &[S]) -> Result<(), String> {
        let max = limits::TOKEN_PERMISSIONS_MAX;
        if names.len() > max {
            return Err(format!(
                "the token has {} permissions; the limit is {max}, so use a prefix such as read:mail-*",
                names.len()
            ));
        }
        Self::parse(names).map(drop)
    }

    /// Grants everything.
    pub fn all() -> Self {
        Self(vec![Grant::Everything])
    }

    /// The inverse of [`Self::parse`]. Forwarded requests carry these strings between groups.
    pub fn names(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }

    /// Returns the permissions other than `convert`, and then the `convert` permissions.
    /// Groups send each other the latter in a field of their own.
    pub fn split_convert(&self) -> (Self, Self) {
        let grants = self.0.iter().cloned();
        let (convert, others) =
            grants.partition(|grant| matches!(grant, Grant::Queues(Access::Convert, _)));
        (Self(others), Self(convert))
    }

    /// Returns the names and prefixes on which `access` is granted, such as `mail` or `shop-*`.
    pub fn patterns(&self, access: Access) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(move |grant| match grant {
            Grant::Everything => Some("*".to_owned()),
            Grant::Queues(granted, queues) if granted.includes(access) => Some(queues.clone()),
            Grant::Queues(..) | Grant::Backup => None,
        })
    }

    /// Whether these permissions grant `permission`.
    pub fn allows(&self, permission: Permission<'_>) -> bool {
        self.0.iter().any(|grant| match (grant, permission) {
            (Grant::Everything, _) | (Grant::Backup, Permission::Backup) => true,
            (Grant::Queues(granted_access, queues), Permission::Queue(access, queue)) => {
                granted_access.includes(access) && QueuePattern::new(queues).matches(queue)
            }
            (Grant::Queues(granted_access, _), Permission::AnyQueue(access)) => {
                granted_access.includes(access)
            }
            _ => false,
        })
    }
}

impl Grant {
    fn parse(text: &str) -> Option<Self> {
        let (access, queues) = match text.split_once(':') {
            None => match text {
                "admin" => return Some(Self::Everything),
                "backup" => return Some(Self::Backup),
                _ => (text, "*"),
            },
            Some(parts) => parts,
        };
        let access = match access {
            "read" => Access::Read,
            "produce" => Access::Produce,
            "consume" => Access::Consume,
            "convert" => Access::Convert,
            "admin" => Access::Admin,
            _ => return None,
        };
        let is_valid = QueuePattern::new(queues).is_valid();
        is_valid.then(|| Self::Queues(access, queues.to_owned()))
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everything => f.write_str("admin"),
            Self::Backup => f.write_str("backup"),
            Self::Queues(access, queues) => write!(f, "{}:{queues}", access.name()),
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

    fn all_permissions() -> Vec<Permission<'static>> {
        let mut all = vec![Permission::Cluster, Permission::Backup];
        for queue in ["*", "mail", "mail-eu", "other"] {
            for access in [
                Access::Read,
                Access::Produce,
                Access::Consume,
                Access::Convert,
                Access::Admin,
            ] {
                all.push(Permission::Queue(access, queue));
            }
        }
        all
    }

    #[test]
    fn a_permission_grants_exactly_what_it_names() {
        for (text, expected) in [
            ("backup", &["backup"][..]),
            (
                "read",
                &["read:*", "read:mail", "read:mail-eu", "read:other"],
            ),
            ("produce:mail", &["produce:mail"]),
            ("convert:mail", &["convert:mail"]),
            ("consume:mail*", &["consume:mail", "consume:mail-eu"]),
            (
                "admin:other",
                &[
                    "read:other",
                    "produce:other",
                    "consume:other",
                    "convert:other",
                    "admin:other",
                ],
            ),
        ] {
            let permissions = Permissions::parse(&[text]).expect("a valid permission");
            let allowed = all_permissions()
                .into_iter()
                .filter(|permission| permissions.allows(*permission));
            let allowed: Vec<_> = allowed.map(|permission| permission.to_string()).collect();
            assert_eq!(allowed, expected, "{text}");
        }
        let allows_any_queue = |text, access| {
            let permissions = Permissions::parse(&[text]).expect("a valid permission");
            permissions.allows(Permission::AnyQueue(access))
        };
        assert!(
            allows_any_queue("read:mail*", Access::Read)
                && allows_any_queue("admin:mail", Access::Read)
        );
        assert!(
            !allows_any_queue("read", Access::Consume) && !allows_any_queue("backup", Access::Read)
        );
        let admin = Permissions::parse(&["admin"]).expect("a valid permission");
        assert!(
            all_permissions()
                .into_iter()
                .all(|permission| admin.allows(permission))
        );
        let queues = Permissions::parse(&["admin:*"]).expect("a valid permission");
        let others = all_permissions()
            .into_iter()
            .filter(|permission| !queues.allows(*permission));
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
        let parsed = Permissions::parse(&permissions).expect("valid permissions");
        assert_eq!(parsed.names(), permissions);
        assert_eq!(
            Permissions::parse(&["read"]),
            Permissions::parse(&["read:*"])
        );
    }

    #[test]
    fn an_invalid_permission_is_named() {
        for text in [
            "",
            "reed",
            "admin:",
            "backup:mail",
            "read:a b",
            "read:*mail",
            "read:ma*il",
            "Admin",
        ] {
            let found = Permissions::parse(&["read", text]).expect_err(text);
            assert!(
                found.starts_with(&format!("invalid permission {text:?}")),
                "{found}"
            );
        }
        assert!(Permissions::parse::<&str>(&[]).is_err());
    }

    #[test]
    fn only_a_new_token_has_a_limit_on_its_permissions() {
        let names = vec!["read:mail"; limits::TOKEN_PERMISSIONS_MAX + 1];
        assert_eq!(Permissions::check_new(&names[1..]), Ok(()));
        let error = Permissions::check_new(&names).expect_err("too many");
        assert!(error.contains("the limit is 1000"), "{error}");
        assert!(Permissions::parse(&names).is_ok());
    }
}
