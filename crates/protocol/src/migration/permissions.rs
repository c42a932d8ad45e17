//! Converts the permissions of etcd's roles, for `restore`, `migrate` and the etcd API.
//!
//! Old versions of etcd store any permission that a client sends, and every version keeps such a
//! permission. These permissions allow nothing (`server/auth/range_perm_cache.go`):
//!
//! - Its key is empty. In a permission, etcd sorts the empty key after all other keys.
//! - Its range ends at or before its key.
//! - Its type is unknown.

use crate::kv::Range;
use crate::proto::client as wire;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The values of `authpb.Permission.Type`.
const READ: i32 = 0;
const WRITE: i32 = 1;
const READ_WRITE: i32 = 2;

/// Converts the type, the `key` and the `range_end` of each permission of a role.
///
/// The result allows exactly what etcd allows. It is sorted, and has one permission for each range.
pub fn from_etcd(permissions: impl IntoIterator<Item = (i32, Bytes, Bytes)>) -> Vec<wire::Permission> {
    let mut by_range = BTreeMap::new();
    for (kind, key, range_end) in permissions {
        let range = match (&key[..], &range_end[..]) {
            ([], _) => continue,
            (_, []) => Range::key(key),
            // `\0` is the first key. A native request for all keys starts at the empty key.
            ([0], [0]) => Range::all(),
            (_, [0]) => Range::from(key),
            _ => Range::between(key, range_end),
        };
        if range.is_empty() || !matches!(kind, READ | WRITE | READ_WRITE) {
            continue;
        }
        // etcd can list a range twice, and then allows what either permission allows.
        let permission = by_range.entry((range.start.clone(), range.end.clone())).or_insert(wire::Permission {
            range: Some(range.into_wire()),
            read: false,
            write: false,
        });
        permission.read |= kind != WRITE;
        permission.write |= kind != READ;
    }
    by_range.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(permissions: &[(i32, &'static str, &'static str)]) -> Vec<(wire::KeyRange, bool, bool)> {
        let converted = from_etcd(permissions.iter().map(|(kind, key, end)| (*kind, (*key).into(), (*end).into())));
        converted.into_iter().map(|it| (it.range.unwrap(), it.read, it.write)).collect()
    }

    #[test]
    fn a_permission_that_allows_nothing_in_etcd_is_left_out() {
        for (key, end) in [("", "\0"), ("", "m"), ("", ""), ("b", "a"), ("a", "a")] {
            assert_eq!(convert(&[(READ_WRITE, key, end)]), [], "{key:?} to {end:?}");
        }
        assert_eq!(convert(&[(3, "a", "b"), (-1, "a", "b")]), []);
    }

    #[test]
    fn each_form_of_a_range_covers_the_same_keys_as_in_etcd() {
        for (key, end, range) in [
            ("a", "", Range::key("a")),
            ("\0", "", Range::key("\0")),
            ("a", "b", Range::between("a", "b")),
            ("a", "\0", Range::from("a")),
            ("\0", "\0", Range::all()),
        ] {
            assert_eq!(convert(&[(READ, key, end)]), [(range.into_wire(), true, false)], "{key:?} to {end:?}");
        }
    }

    #[test]
    fn the_rights_for_one_range_add_up() {
        assert_eq!(
            convert(&[(WRITE, "b", ""), (WRITE, "a", ""), (READ, "a", "a\0")]),
            [(Range::key("a").into_wire(), true, true), (Range::key("b").into_wire(), false, true)]
        );
    }
}
