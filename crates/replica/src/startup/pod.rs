//! Decides whether a pod of a StatefulSet creates a cluster, joins one, or runs the node in its volume.
//!
//! All pods have the same command line, so an empty volume may belong to a new cluster, to a new member,
//! or to a member that has lost its data.

use protocol::proto::client::Member;

/// What is known about a pod and its cluster.
#[derive(Debug)]
pub struct Situation {
    /// The pod's name, which is also the name of its member.
    pub name: String,
    /// The pod's number in its StatefulSet.
    pub ordinal: u8,
    /// The number of pods at the first installation.
    pub founders: u8,
    /// The current number of pods.
    pub replicas: u8,
    /// Whether the members have ever changed.
    pub was_scaled: bool,
    /// The ID of the node in the volume.
    pub stored: Option<u64>,
    /// The members according to a leader, if one responds.
    pub members: Option<Vec<Member>>,
}

/// What a pod does at its start.
#[derive(Debug, PartialEq, Eq)]
pub enum Plan {
    /// Run the node in the volume.
    Resume,
    /// Become this member of a running cluster, with empty data.
    Join(u64),
    /// Become an initial member. The node takes part only once all initial members confirm that they are empty.
    Found,
    /// Look again later, for this reason.
    Wait(&'static str),
}

impl Situation {
    /// Decides what the pod does.
    #[must_use]
    pub fn plan(&self) -> Plan {
        let Some(members) = &self.members else {
            return match self.stored {
                Some(_) => Plan::Resume,
                // The founders may have been replaced, and other volumes may have members that they do not know.
                None if self.was_scaled => Plan::Wait(
                    "the volume is empty, and no leader responds; if most pods have lost their volumes, see \
                     \"Restore a backup\" in docs/operations/containers.md",
                ),
                None if self.replicas == self.founders && self.ordinal < self.founders => Plan::Found,
                None => Plan::Wait(
                    "the volume is empty, no leader responds, and the number of pods differs from that of the first \
                     installation, which is in the ConfigMap NAME-founders; use that number, or see \"Remove a \
                     cluster\" in docs/operations/containers.md",
                ),
            };
        };
        match (members.iter().find(|member| member.name == self.name), self.stored) {
            (None, _) => Plan::Wait(
                "this pod is not a member; change the number of pods with helm upgrade, not with kubectl scale",
            ),
            // IDs only grow, so a smaller ID comes from a leader that is out of date.
            (Some(member), Some(stored)) if member.id <= stored => Plan::Resume,
            (Some(member), _) => Plan::Join(member.id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `listed` is this pod's ID according to a leader, where zero means that it is not a member.
    fn plan((founders, replicas): (u8, u8), ordinal: u8, stored: Option<u64>, listed: Option<u64>) -> Plan {
        let member = |id| Member { id, name: "own".to_owned(), ..Member::default() };
        let members = listed.map(|id| (id > 0).then(|| member(id)).into_iter().collect());
        Situation { name: "own".to_owned(), ordinal, founders, replicas, was_scaled: false, stored, members }.plan()
    }

    #[test]
    fn an_empty_pod_founds_only_the_cluster_that_was_installed() {
        assert_eq!(plan((3, 3), 2, None, None), Plan::Found);
        assert_eq!(plan((1, 1), 0, None, None), Plan::Found);
        assert_eq!(plan((3, 3), 2, None, Some(3)), Plan::Join(3));
        for (sizes, ordinal) in [((1, 3), 0), ((3, 1), 0), ((3, 5), 1), ((3, 3), 3)] {
            assert!(matches!(plan(sizes, ordinal, None, None), Plan::Wait(_)), "{sizes:?}");
        }
    }

    #[test]
    fn a_cluster_that_was_scaled_is_never_founded_again() {
        for count in [1, 3] {
            let (name, founders, replicas) = (String::new(), count, count);
            let empty =
                Situation { name, ordinal: 0, founders, replicas, was_scaled: true, stored: None, members: None };
            assert!(matches!(empty.plan(), Plan::Wait(_)));
        }
    }

    #[test]
    fn data_is_set_aside_only_for_a_newer_member_with_the_same_name() {
        assert_eq!(plan((3, 5), 3, Some(4), Some(6)), Plan::Join(6));
        for listed in [None, Some(6), Some(4)] {
            assert_eq!(plan((3, 5), 3, Some(6), listed), Plan::Resume);
        }
        assert!(matches!(plan((3, 3), 3, Some(4), Some(0)), Plan::Wait(_)));
    }
}
