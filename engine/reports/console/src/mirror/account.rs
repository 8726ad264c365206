//! The account of a mirror, which `status`, `verify` and `promote` share.

use serde::{Deserialize, Serialize};

/// Maximum findings with the same subject and outcome. The tallies count the rest.
const MAX_FINDINGS: usize = 100;

/// What has become of everything that a mirror selects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Account {
    /// The topics. [`super::TopicStatus`] has the progress of the copied ones.
    pub topics: Tally,
    /// The settings of those topics.
    pub topic_settings: Tally,
    /// The groups, by their offsets.
    pub groups: Tally,
    /// The settings of groups.
    pub group_settings: Tally,
    /// The ACLs, and the quotas that differ.
    pub access: Tally,
    /// The first explanations.
    pub findings: Vec<Finding>,
}

/// The number of items with each [`Outcome`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tally {
    /// The sum of the other counts.
    pub selected: usize,
    /// [`Outcome::Copied`].
    pub copied: usize,
    /// [`Outcome::Skipped`].
    pub skipped: usize,
    /// [`Outcome::Missing`].
    pub missing: usize,
    /// [`Outcome::Invisible`].
    pub invisible: usize,
}

/// The explanation of an outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The kind of item.
    pub subject: Subject,
    /// What has become of it.
    pub outcome: Outcome,
    /// A sentence that names the item, the cause and any remedy.
    pub message: String,
}

/// The kinds of items, each with a tally in the [`Account`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// A topic.
    Topics,
    /// A topic's setting.
    TopicSettings,
    /// A group's offsets.
    Groups,
    /// A group's setting.
    GroupSettings,
    /// An ACL or a quota.
    Access,
}

/// What has become of a selected item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// This cluster has it.
    Copied,
    /// It is left out by design.
    Skipped,
    /// It should be here, and is not.
    Missing,
    /// The source does not show it.
    Invisible,
    /// Something may be lost, but nothing proves that. It counts in no tally.
    Warning,
}

impl Account {
    /// Records an item that needs an explanation.
    pub fn record(&mut self, subject: Subject, outcome: Outcome, message: String) {
        self.count(subject, outcome, 1);
        let is_similar = |it: &&Finding| (it.subject, it.outcome) == (subject, outcome);
        if self.findings.iter().filter(is_similar).count() < MAX_FINDINGS {
            self.findings.push(Finding {
                subject,
                outcome,
                message,
            });
        }
    }

    /// Counts items that need no explanation.
    pub fn count(&mut self, subject: Subject, outcome: Outcome, items: usize) {
        let tally = match subject {
            Subject::Topics => &mut self.topics,
            Subject::TopicSettings => &mut self.topic_settings,
            Subject::Groups => &mut self.groups,
            Subject::GroupSettings => &mut self.group_settings,
            Subject::Access => &mut self.access,
        };
        *match outcome {
            Outcome::Copied => &mut tally.copied,
            Outcome::Skipped => &mut tally.skipped,
            Outcome::Missing => &mut tally.missing,
            Outcome::Invisible => &mut tally.invisible,
            Outcome::Warning => return,
        } += items;
        tally.selected += items;
    }

    /// Adds the account of other items.
    pub fn add(&mut self, other: &Self) {
        for (subject, tally) in other.tallies() {
            self.count(subject, Outcome::Copied, tally.copied);
            self.count(subject, Outcome::Skipped, tally.skipped);
            self.count(subject, Outcome::Missing, tally.missing);
            self.count(subject, Outcome::Invisible, tally.invisible);
        }
        self.findings.extend(other.findings.iter().cloned());
    }

    /// Returns the tally of each subject.
    #[must_use]
    pub fn tallies(&self) -> [(Subject, Tally); 5] {
        [
            (Subject::Topics, self.topics),
            (Subject::TopicSettings, self.topic_settings),
            (Subject::Groups, self.groups),
            (Subject::GroupSettings, self.group_settings),
            (Subject::Access, self.access),
        ]
    }

    /// Returns the findings about what is missing or invisible.
    pub fn gaps(&self) -> impl Iterator<Item = &Finding> {
        let findings = self.findings.iter();
        findings.filter(|it| matches!(it.outcome, Outcome::Missing | Outcome::Invisible))
    }

    /// Returns whether nothing is missing or invisible.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.gaps().next().is_none()
    }
}
