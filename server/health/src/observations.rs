//! What members report in addition to [`Facts`], whose types are frozen. In JSON, these are additional keys that
//! earlier versions ignore.
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};

use crate::{Assessment, Facts, MemberReport};

/// Everything that is known about a cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ClusterReport {
    /// What every version reports.
    #[serde(flatten)]
    pub facts: Facts,
    /// By member ID.
    pub observations: BTreeMap<u64, Observations>,
}

impl ClusterReport {
    /// Like [`assess`](crate::assess), and also evaluates the observations.
    pub fn assess(&self) -> Assessment {
        crate::assess_with(&self.facts, &self.observations)
    }
}

impl From<Facts> for ClusterReport {
    fn from(facts: Facts) -> ClusterReport {
        ClusterReport { facts, observations: BTreeMap::new() }
    }
}

impl Deref for ClusterReport {
    type Target = Facts;

    fn deref(&self) -> &Facts {
        &self.facts
    }
}

impl DerefMut for ClusterReport {
    fn deref_mut(&mut self) -> &mut Facts {
        &mut self.facts
    }
}

/// What one member sends to another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FullReport {
    /// What every version reports.
    #[serde(flatten)]
    pub report: MemberReport,
    /// `None` from earlier versions.
    pub observations: Option<Observations>,
}

impl From<MemberReport> for FullReport {
    fn from(report: MemberReport) -> FullReport {
        FullReport { report, observations: None }
    }
}

/// What has happened to a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Observations {
    /// Damage that was found in its store and has not been repaired.
    pub damage: Option<String>,
    /// The peer URLs of former peers that serve another cluster.
    pub rivals: Vec<String>,
    /// Set if its store was created empty although there were backups: their dates and restore commands.
    pub unrestored_backups: Option<String>,
}
