//! Handles LeaveGroup.

use millrace_model::ErrorCode;

use super::{ClassicGroup, Timer};
use crate::LeavingMember;
use crate::context::GroupContext;

impl ClassicGroup {
    /// Removes members and returns an error code for each. Triggers at most one rebalance.
    pub(crate) fn leave(
        &mut self,
        context: &mut GroupContext<'_>,
        leaving: &[LeavingMember],
    ) -> Vec<ErrorCode> {
        let members_before = self.members.len();
        let results = leaving
            .iter()
            .map(|member| match self.leave_one(context, member) {
                Ok(()) => ErrorCode::None,
                Err(code) => code,
            })
            .collect();
        match self.members.len() == members_before {
            true => self.complete_if_all_joined(context),
            false => self.after_removal(context),
        }
        results
    }

    fn leave_one(
        &mut self,
        context: &mut GroupContext<'_>,
        leaving: &LeavingMember,
    ) -> Result<(), ErrorCode> {
        let id = match (&leaving.instance, leaving.member.as_str()) {
            // An administrator identifies static members by instance id alone.
            (Some(instance), "") => {
                let id = self.instances.get(instance).cloned();
                id.ok_or(ErrorCode::UnknownMemberId)?
            }
            (None, id) if self.pending.remove(id) => {
                self.deadlines.cancel(&Timer::Session(id.to_owned()));
                return Ok(());
            }
            (instance, id) => {
                self.check_member(id, instance.as_deref())?;
                id.to_owned()
            }
        };
        self.remove_member(context, &id, ErrorCode::UnknownMemberId);
        Ok(())
    }
}
